//! Running out of file descriptors. The limit affects the whole process, so this test is among
//! those that run one at a time.

use super::SERIAL;
use super::workload::{frame, wait};
use rusd_storage::LogPosition;
use rusd_storage::engine::{Engine, Options};

/// Sets the soft limit, and returns the previous one.
#[allow(unsafe_code)]
fn replace_limit(descriptors: libc::rlim_t) -> libc::rlim_t {
    let mut old = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a pointer to a whole structure.
    unsafe {
        assert_eq!(libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut old), 0);
        let new = libc::rlimit { rlim_cur: descriptors, ..old };
        assert_eq!(libc::setrlimit(libc::RLIMIT_NOFILE, &raw const new), 0);
    }
    old.rlim_cur
}

#[test]
fn without_a_descriptor_the_last_segment_grows() {
    let _alone = SERIAL.lock();
    let directory = tempfile::tempdir().expect("a directory");
    let open = || {
        let options = Options { segment_bytes: 100, ..Options::default() };
        Engine::open(directory.path(), options, &mut |_| Ok(())).expect("it opens").0
    };
    let second = directory.path().join("state-1/00000002.segment");
    let engine = open();
    let put = |index| {
        let position = LogPosition { term: 1, index };
        let frame = frame(position, position);
        let id = engine.put_state(frame.clone());
        wait(|done| engine.sync(done));
        (id, frame.body)
    };
    let limit = replace_limit(0);
    let mut frames: Vec<_> = (0..5).map(put).collect();
    replace_limit(limit);
    assert!(!second.exists());
    frames.push(put(5));
    assert!(second.exists());
    drop(engine);
    let engine = open();
    for (id, body) in frames {
        assert_eq!(engine.read_state(id).expect("readable"), Some(body));
    }
}
