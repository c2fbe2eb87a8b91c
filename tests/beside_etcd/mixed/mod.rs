//! The canary and `rusd to-etcd`, against each supported release of etcd.

/// Declares the tests `NAME::v3_5`, `v3_6` and `v3_7` for each `async fn NAME(Etcd)`.
/// `make test-all` runs those marked `core` on 3.7, and `make check ONLY=mixed` runs all.
macro_rules! for_each_version {
    (core: $($name:ident),+ $(,)?) => { $(for_each_version!(@module $name);)+ };
    (long: $($name:ident),+ $(,)?) => {
        $(for_each_version!(@module $name #[ignore = "make check ONLY=mixed"]);)+
    };
    (@module $name:ident $(#[$newest:meta])?) => {
        mod $name {
            for_each_version!(@test $name v3_5 V3_5 #[ignore = "make check ONLY=mixed"]);
            for_each_version!(@test $name v3_6 V3_6 #[ignore = "make check ONLY=mixed"]);
            for_each_version!(@test $name v3_7 V3_7 $(#[$newest])?);
        }
    };
    (@test $name:ident $test:ident $version:ident $(#[$ignored:meta])?) => {
        #[tokio::test(flavor = "multi_thread")]
        $(#[$ignored])?
        async fn $test() {
            Box::pin(super::$name(crate::mixed::harness::Etcd::$version)).await;
        }
    };
}

mod apply;
mod canary;
mod forgotten;
mod harm;
mod harness;
mod scripted;
mod to_etcd;
mod undo;
mod verdict;
