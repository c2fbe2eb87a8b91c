//! The scrub rewrites what is still readable, and raises no false alarm.

use rusd_storage::engine::{Engine, ScrubError};
use rusd_testkit::store::{LAYOUTS, Member};
use rusd_testkit::values::incompressible;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

fn scrub(engine: &Engine) -> Result<(), ScrubError> {
    engine.scrub_journal(&|_| true)?;
    engine.scrub_db(&|_| true)?;
    engine.scrub_segments(&|_| true)
}

async fn filled(directory: &Path) -> Member {
    let mut member = Member::open(directory);
    for number in 0..20 {
        member.put(&format!("k{number}"), &incompressible(number, 9000)).await.expect("a put");
    }
    member.settle().await;
    member
}

fn find(directory: &Path, part: &str) -> PathBuf {
    let mut entries = fs::read_dir(directory).expect("it lists").flatten();
    entries.find(|entry| entry.file_name().to_string_lossy().contains(part)).expect(part).path()
}

#[tokio::test]
async fn damaged_and_deleted_files_are_written_again() {
    type Damage = fn(&Path) -> std::io::Result<()>;
    let cases: [(&str, Damage); 9] = [
        ("state-1", |path| fs::remove_dir_all(path)),
        ("db-1", |path| fs::remove_dir_all(path)),
        ("db-1", |path| fs::write(path.join("conf"), "other settings")),
        ("db-1", |path| fs::write(find(path, "snap."), "no page table")),
        ("db-1", |path| {
            fs::File::options().write(true).open(path.join("db"))?.write_all_at(b"?", 9)
        }),
        ("CURRENT", |path| fs::remove_file(path)),
        ("FORMAT", |path| fs::write(path, "2 journal\n")),
        (".journal", |path| fs::write(path, "")),
        (".journal", |path| fs::remove_file(path)),
    ];
    for (case, (name, damage)) in cases.into_iter().enumerate() {
        println!("case {case}: {name}");
        let directory = tempfile::tempdir().expect("a directory");
        let member = filled(directory.path()).await.restart(directory.path()).await;
        let expected = member.all();
        damage(&find(directory.path(), name)).expect("it is damaged");
        for _ in 0..2 {
            scrub(&member.opened.engine).expect("nothing is lost");
            assert_eq!(member.opened.engine.measures().scrub.rewrites.get(), 1);
        }
        assert!(member.restart(directory.path()).await.all() == expected);
    }
}

#[tokio::test]
async fn a_deleted_file_survives_a_shutdown_before_the_next_scrub() {
    for name in ["state-1/00000001.segment", "db-1/db"] {
        let directory = tempfile::tempdir().expect("a directory");
        let member = filled(directory.path()).await;
        let expected = member.all();
        fs::remove_file(directory.path().join(name)).expect("it is there");
        assert!(member.restart(directory.path()).await.all() == expected, "{name}");
    }
}

#[tokio::test]
async fn nothing_is_written_where_the_directory_has_gone() {
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join("member");
    let member = filled(&directory).await;
    fs::rename(&directory, root.path().join("unmounted")).expect("it moves");
    assert!(matches!(scrub(&member.opened.engine), Err(ScrubError::Postponed(_))));
    assert!(matches!(member.opened.engine.restore_deleted(), Err(ScrubError::Postponed(_))));
    assert!(!directory.exists());
}

#[tokio::test]
async fn a_reserve_that_was_copied_without_blocks_is_allocated_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("RESERVE");
    let has_blocks = |member: &Member| {
        member.opened.engine.check_space();
        path.metadata().is_ok_and(|file| file.blocks() > 0)
    };
    let member = Member::open(directory.path());
    let can_preallocate = has_blocks(&member);
    fs::remove_file(&path).and_then(|()| fs::write(&path, "")).expect("it is replaced");
    assert_eq!(has_blocks(&member.restart(directory.path()).await), can_preallocate);
}

/// Enough is written that sled reuses its segments.
#[tokio::test]
async fn slow_concurrent_changes_are_not_taken_for_damage() {
    for format in LAYOUTS {
        let directory = tempfile::tempdir().expect("a directory");
        let mut member = Member::in_format(directory.path(), format);
        let engine = member.opened.engine.clone();
        let (running, stopped) = std::sync::mpsc::channel::<()>();
        let scrubbing = std::thread::spawn(move || {
            while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                scrub(&engine).expect("no false alarm");
            }
        });
        let value = incompressible(0, 50_000);
        for round in 0..30 {
            for key in 0..30 {
                member.put(&format!("k{key}"), &value).await.expect("a put");
            }
            member.compact(member.revision()).await;
            member.run_gc();
            member.settle().await;
            let engine = &member.opened.engine;
            engine.purge(member.opened.state.applied().expect("entries"), Box::new(|_| ()));
            if round >= 27 {
                engine.defragment(&|_| ()).expect("a healthy disk");
            }
        }
        drop(running);
        scrubbing.join().expect("no panic");
        assert_eq!(member.opened.engine.measures().scrub.rewrites.get(), 0, "{format:?}");
    }
}
