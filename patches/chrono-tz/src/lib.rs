//! Takes the place of chrono-tz 0.8. openraft's display-more names it as a dependency and
//! uses nothing of it, but 76,000 lines of time zones would be compiled for that, and a tool
//! that makes them.
