//! Command definitions of `undo`, `history`, `diff` and `snapshot get`.

use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, FlagKind};

const PREFIX: Flag = Flag::new(
    "prefix",
    FlagKind::Text,
    "",
    "Select keys with this prefix; an empty --prefix= selects all keys",
);
const FROM_KEY: Flag =
    Flag::new("from-key", FlagKind::Text, "", "Select keys greater than or equal to this key");
const DELETE_NEW: Flag =
    Flag::bool("delete-new", "Also delete keys created since (by default they are kept)");
const WITH_EXPIRED: Flag =
    Flag::bool("with-expired", "Also restore keys whose lease has expired, without a lease");
/// The default; still accepted for existing scripts.
const SKIP_EXPIRED: Flag =
    Flag::bool("skip-expired", "Skip keys whose lease has expired (the default)");
pub const YES: Flag = Flag::bool("yes", "Do not prompt for confirmation").short('y');
pub const DRY_RUN: Flag = Flag::bool("dry-run", "Only print what would be changed");
pub const ALLOW_LOWER_REVISIONS: Flag = Flag::bool(
    "allow-lower-revisions",
    "Go on if the cluster's revision cannot be raised above the source's",
);

const BACKUP: Flag = Flag::new(
    "backup",
    FlagKind::Text,
    "",
    "Read old states from the continuous backup at this URL, also after a compaction",
);
pub const TIMELINE: Flag =
    Flag::new("timeline", FlagKind::Text, "", "The backup's timeline, if several would match");
pub const KEY_FILE: Flag = Flag::new(
    "backup-key-file",
    FlagKind::Text,
    "",
    "File with the backup's keys (default: $ETCD_RUSD_BACKUP_KEY_FILE)",
);
pub const CREDENTIALS_FILE: Flag = Flag::new(
    "backup-credentials-file",
    FlagKind::Text,
    "",
    "File with the object store's credentials (default: $ETCD_RUSD_BACKUP_CREDENTIALS_FILE, or \
     else the provider's variables)",
);
pub const PLAINTEXT: Flag =
    Flag::bool("backup-plaintext", "Accept unencrypted objects although a key file is given");
pub const INSTANCE_ROLE: Flag =
    Flag::bool("backup-instance-role", "Use the cloud identity of this machine or pod");

/// The flags that give access to a continuous backup.
pub const ARCHIVE_FLAGS: &[Flag] =
    &[TIMELINE, KEY_FILE, CREDENTIALS_FILE, PLAINTEXT, INSTANCE_ROLE];

pub static UNDO: Command = Command {
    usage: "undo [KEY] [RANGE_END]",
    about: "Revert deleted or changed keys in a running rusd or etcd cluster",
    details: "The cluster keeps old revisions until the next compaction; anything older is only \
        in backups (--backup, or rusd snapshot get). Without --to-revision or --before, \
        the most recent deletes are listed, each with the revision before it. Plain `rusd undo` lists \
        those of all keys, each with its command.\n\n\
        The differences between the current and the old state are shown and applied after \
        confirmation. A key that is modified concurrently is skipped. Keys created since \
        that revision are kept unless --delete-new is given.\n\n\
        Leases: a key is restored with its lease if that is still alive. If the lease has \
        expired, the key is skipped, because it would never expire; --with-expired \
        restores it without a lease. Keys now attached to another lease are skipped. So \
        are the keys of locks and elections, which are named after their lease.\n\n\
        Versions: a deleted key restarts at version 1. Every write gets a new revision, \
        never the old one, so that watchers and Kubernetes notice it.\n\n\
        Kubernetes: without arguments, recent accidents are listed, each with its command. \
        --accident restores a burst of related deletions, --namespace the one that deleted a \
        namespace, and --object one object with its dependents; an object that exists is \
        reverted. Each returns in its last state before the accident. Events, leases, \
        allocators and the data on a volume are never restored. The last line says what was \
        checked, and the exit code is 1 if anything needs a person. An interrupted run can be \
        repeated.\n\n\
        Without endpoints, the member on this host is used, and for Kubernetes its file:// backup.",
    examples: "rusd undo --prefix=/config/ --to-revision=1234\n\
        rusd undo --prefix=/config/ --before=5m --dry-run\n\
        rusd undo\n\
        rusd undo --accident=1234 --exclude=job/migrate\n\
        rusd undo --namespace=shop\n\
        rusd undo --namespace=shop --object=deployment/web\n\
        rusd undo --namespace=shop --snapshot=backup.db --output=shop.yaml",
    flags: &[
        PREFIX,
        FROM_KEY,
        Flag::new("to-revision", FlagKind::Int, "0", "Restore the keys to this revision"),
        Flag::new(
            "before",
            FlagKind::Duration,
            "0s",
            "Restore the keys to this long ago, such as 5m (rusd members only)",
        ),
        DELETE_NEW,
        WITH_EXPIRED,
        SKIP_EXPIRED,
        ALLOW_LOWER_REVISIONS,
        YES,
        DRY_RUN,
        LINES,
        SHOW_SECRETS,
        Flag::new(
            "accident",
            FlagKind::List,
            "",
            "Undo these Kubernetes accidents, by their numbers in the list",
        ),
        Flag::new(
            "exclude",
            FlagKind::List,
            "",
            "Leave these out, with their dependents: RESOURCE[/NAMESPACE[/NAME]] or RESOURCE/NAME",
        ),
        Flag::new(
            "wait",
            FlagKind::Duration,
            "30s",
            "How long to wait for restored workloads to become ready",
        ),
        Flag::bool(
            "allow-finalizers",
            "Restore controllers although they may finalize objects that stay Terminating",
        ),
        Flag::new(
            "namespace",
            FlagKind::Text,
            "",
            "Restore this Kubernetes namespace, or with --object, an object in it",
        )
        .short('n'),
        Flag::new(
            "object",
            FlagKind::Text,
            "",
            "Restore this Kubernetes object and its dependents, or revert it: RESOURCE[.GROUP]/NAME",
        ),
        Flag::new("etcd-prefix", FlagKind::Text, "/registry", "The API server's --etcd-prefix"),
        Flag::new(
            "snapshot",
            FlagKind::Text,
            "",
            "Read the Kubernetes objects from this snapshot of rusd or etcd",
        ),
        Flag::new(
            "output",
            FlagKind::Text,
            "",
            "Write manifests for kubectl apply to this file, and change nothing",
        ),
        Flag::bool(
            "controllers-stopped",
            "kube-controller-manager is stopped: keep all UIDs, and revive a terminating namespace",
        ),
        Flag::bool(
            "with-old-encryption",
            "Also restore objects whose encryption key is no longer in use",
        ),
        Flag::bool("terminating", "Whether an encrypted namespace or object is being deleted"),
        Flag::new(
            "to-time",
            FlagKind::Text,
            "",
            "With --backup: restore the keys to this time, such as \"last tuesday 14:05\"",
        ),
        BACKUP,
        TIMELINE,
        KEY_FILE,
        CREDENTIALS_FILE,
        PLAINTEXT,
        INSTANCE_ROLE,
    ],
    ..DEFAULT_COMMAND
};

pub static GET: Command = Command {
    usage: "get FILE [KEY] [RANGE_END]",
    about: "Print keys from a backup, or put them into a running cluster",
    details: "FILE is a snapshot or a stopped member's data directory, from rusd or etcd.\n\n\
        With --put, the keys are compared with the cluster's, shown, and written after \
        confirmation, as in rusd undo. If the cluster's revision is lower than the backup's, it is \
        raised first, as in rusd copy.",
    examples: "rusd snapshot get backup.db --prefix=/config/ --keys-only\n\
        rusd snapshot get backup.db --prefix=/config/ --put",
    flags: &[
        PREFIX,
        FROM_KEY,
        Flag::new(
            "rev",
            FlagKind::Int,
            "0",
            "Revision to read, if the backup retains it (default: the latest)",
        ),
        Flag::new("limit", FlagKind::Int, "0", "Maximum number of results"),
        Flag::bool("keys-only", "Print only the keys"),
        Flag::bool("print-value-only", "Print only the values in the \"simple\" format"),
        Flag::bool("put", "Write the keys to a running cluster, after showing the changes"),
        DELETE_NEW,
        WITH_EXPIRED,
        SKIP_EXPIRED,
        ALLOW_LOWER_REVISIONS,
        YES,
        DRY_RUN,
        LINES,
        Flag::bool("decode", "Print Kubernetes objects as YAML"),
        SHOW_SECRETS,
        Flag::bool("show-managed-fields", "With --decode, show managedFields"),
    ],
    ..DEFAULT_COMMAND
};

const LINES: Flag =
    Flag::new("lines", FlagKind::Int, "20", "Maximum number of lines per diff; 0 for all");
const SHOW_SECRETS: Flag = Flag::bool("show-secrets", "Show the contents of Kubernetes Secrets");

pub static HISTORY: Command = Command {
    usage: "history KEY",
    about: "Show the revision history of a key in a running rusd or etcd cluster",
    details: "Shows each change with its revision, its time (if a rusd member has recorded it), \
        version, size, lease and a line diff against the previous value. Revisions before \
        the last compaction exist only in backups: see --backup.",
    examples: "rusd history /config/limit --limit=5\n\
        rusd undo /config/limit --to-revision=1234",
    flags: &[
        Flag::new("limit", FlagKind::Int, "0", "Maximum number of most recent changes to show"),
        LINES,
        SHOW_SECRETS,
        BACKUP,
        TIMELINE,
        KEY_FILE,
        CREDENTIALS_FILE,
        PLAINTEXT,
        INSTANCE_ROLE,
    ],
    ..DEFAULT_COMMAND
};

pub static DIFF: Command = Command {
    usage: "diff PREFIX",
    about: "Compare keys between two revisions in a running rusd or etcd cluster",
    details: "Shows the keys under PREFIX that were created, changed or deleted between the two \
        revisions, with a line diff of their values. --to defaults to the current \
        revision.",
    examples: "rusd diff --from=1234 --to=1300 /config/\n\
        rusd diff --before=5m --keys-only --prefix=",
    flags: &[
        PREFIX,
        Flag::new("from", FlagKind::Int, "0", "Old revision"),
        Flag::new(
            "before",
            FlagKind::Duration,
            "0s",
            "Compare with this long ago, such as 5m, instead of --from (rusd members only)",
        ),
        Flag::new("to", FlagKind::Int, "0", "New revision (default: the latest)"),
        Flag::bool("keys-only", "Do not fetch or show values"),
        LINES,
        SHOW_SECRETS,
        Flag::new("from-time", FlagKind::Text, "", "With --backup: the old state's time"),
        Flag::new("to-time", FlagKind::Text, "", "With --backup: the new state's time"),
        BACKUP,
        TIMELINE,
        KEY_FILE,
        CREDENTIALS_FILE,
        PLAINTEXT,
        INSTANCE_ROLE,
    ],
    ..DEFAULT_COMMAND
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::range::KeyRange;
    use rusd_ctl::args::{Arg, CommandPath, text};
    use rusd_ctl::exit::Exit;
    use rusd_ctl::native::{PROGRAM, USAGE_ERROR};

    fn read(args: &[&str]) -> Result<(String, String, String), String> {
        let mut flags = CommandPath(vec![&PROGRAM, &UNDO]).flags();
        let args: Vec<Arg> = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
        let args = flags.parse(&args)?;
        match KeyRange::read(&flags, &args) {
            Ok(KeyRange { key, end, described }) => Ok((text(&key), text(&end), described)),
            Err(Exit::Error(USAGE_ERROR, message)) => Err(message),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn keys_are_named_in_four_ways() {
        for (args, key, end, described) in [
            (&["a"][..], "a", "", "the key \"a\""),
            (&["a", "c"], "a", "c", "keys from \"a\" up to \"c\""),
            (&["--prefix", "/a/"], "/a/", "/a0", "keys with the prefix \"/a/\""),
            (&["--prefix="], "\0", "\0", "all keys"),
            (&["--from-key=x"], "x", "\0", "keys from \"x\" on"),
        ] {
            assert_eq!(read(args), Ok((key.into(), end.into(), described.into())), "{args:?}");
        }
    }

    #[test]
    fn single_argument_is_a_key_or_a_prefix() {
        let flags = |raw_args: &[&str]| {
            let mut flags = CommandPath(vec![&PROGRAM, &DIFF]).flags();
            let args = flags
                .parse(&raw_args.iter().map(|arg| arg.as_bytes().to_vec()).collect::<Vec<_>>())
                .expect("valid arguments");
            (flags, args)
        };
        for raw_args in [&["/a/"][..], &["--prefix=/a/", "--from=3"]] {
            let (flags, args) = flags(raw_args);
            assert_eq!(KeyRange::from_prefix(&flags, &args).expect("valid arguments").end, b"/a0");
        }
        for raw_args in [&[][..], &["/a/", "--prefix=/a/"], &["a", "b"]] {
            let (flags, args) = flags(raw_args);
            assert!(
                matches!(KeyRange::from_prefix(&flags, &args), Err(Exit::Error(USAGE_ERROR, _))),
                "{raw_args:?}"
            );
        }
        assert_eq!(KeyRange::one(&[b"a".to_vec()]).expect("valid arguments").end, b"");
        for args in [&[][..], &[Arg::new()], &[b"a".to_vec(), b"b".to_vec()]] {
            assert!(matches!(KeyRange::one(args), Err(Exit::Error(USAGE_ERROR, _))), "{args:?}");
        }
    }

    #[test]
    fn etcdctl_style_arguments_get_a_hint() {
        for (args, part) in [
            (&[][..], "missing keys"),
            (&["/a/", "--prefix", "--to-revision=5"], "as in --prefix=/a/"),
            (&["--prefix=a", "--from-key=b"], "mutually exclusive"),
            (&["b", "a"], "the end must be greater"),
            (&["a", "b", "c"], "unexpected argument"),
            (&[""], "--prefix= means all keys"),
        ] {
            let message = read(args).expect_err("it is refused");
            assert!(message.contains(part), "{args:?}: {message}");
        }
    }
}
