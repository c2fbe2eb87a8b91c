//! Corruption of sled's file. The member must reject it at every start, and leave it untouched.

use crate::store_faults::store::{Store, alter, differences, refusal, tree};

const ADVICE: &str = "replace this member (rusd replace NAME) and start it with an empty data dir. \
     If they do not, it may have the only current copy: keep it, and run `rusd salvage` or \
     restore from a backup";

/// With this damage the member must either refuse to start, twice, or have all its data, because
/// the changed bytes may not be part of the data.
async fn rejected_or_intact(
    store: &mut Store,
    case: &str,
    damage: impl FnOnce(&mut Vec<u8>),
) -> bool {
    store.restore();
    let (path, directory) = (store.file("db-1/db"), store.file("db-1").display().to_string());
    alter(&path, damage);
    let before = tree(store.data_dir());
    store.cluster.start(0);
    let begun = store.cluster.wait_ready_or_exit(0).await;
    if begun {
        assert!(store.cluster.terminate(0).await.success(), "{case}");
        store.assert_intact(case).await;
        return false;
    }
    store.cluster.kill(0);
    for again in ["", ", again"] {
        refusal(
            &format!("{case}{again}"),
            &store.run_to_exit(),
            &[&directory, "is damaged", ADVICE],
        );
    }
    assert_eq!(differences(&before, &tree(store.data_dir())), Vec::<String>::new(), "{case}");
    true
}

#[tokio::test]
async fn a_database_that_was_cut_is_refused() {
    for format in [2, 3] {
        let mut store = Store::in_format(format).await;
        let size = std::fs::metadata(store.file("db-1/db")).expect("a file").len() as usize;
        for cut in [0, 1, 512, size / 4, size / 2, size - size / 4, size - 5000, size - 1] {
            let refused =
                rejected_or_intact(&mut store, &format!("cut to {cut} of {size} bytes"), |bytes| {
                    bytes.truncate(cut)
                })
                .await;
            // The file ends with metadata of sled that no key needs.
            assert!(refused || cut + 5000 >= size, "{cut}");
        }
        store.restore();
        store.assert_intact("after all refusals").await;
    }
}

#[tokio::test]
async fn flipped_bits_of_a_database_are_refused_or_harmless() {
    for format in [2, 3] {
        let mut store = Store::in_format(format).await;
        let size = std::fs::metadata(store.file("db-1/db")).expect("a file").len() as usize;
        let mut refused = 0;
        for part in 0..24 {
            let at = part * size / 24 + part * 37 % 512;
            let case = format!("bit {} of byte {at} of {size} flipped", part % 8);
            refused += usize::from(
                rejected_or_intact(&mut store, &case, |bytes| bytes[at] ^= 1 << (part % 8)).await,
            );
        }
        // Most of the file consists of values, so most damages must be found.
        assert!(refused >= 8, "{refused} of 24");
        store.restore();
        store.assert_intact("after all refusals").await;
    }
}

#[tokio::test]
async fn a_database_that_is_gone_is_refused() {
    let mut store = Store::filled().await;
    let pointer = store.file("CURRENT").display().to_string();
    store.refused_untouched(
        "no database",
        &[&pointer, "db-1 holds no database", ADVICE],
        |store| {
            std::fs::remove_dir_all(store.file("db-1")).expect("it is there");
        },
    );
    store.refused_untouched(
        "no file of the database",
        &[&pointer, "db-1 holds no database", ADVICE],
        |store| {
            std::fs::remove_file(store.file("db-1/db")).expect("it is there");
        },
    );
    store.restore();
    store.assert_intact("after the refusals").await;
}
