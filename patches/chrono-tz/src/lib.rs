//! Empty stub for chrono-tz 0.8. openraft's display-more depends on it without using it; the stub
//! avoids compiling 76,000 lines of time zones and their generator.
