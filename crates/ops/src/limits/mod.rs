//! `rusd limit`: manages size quotas and write rate limits for prefixes, and concurrency limits for
//! users and clients.

mod show;
mod values;

use rusd_client::pb::limits::{
    Kind, Limit, RemoveRequest, RemoveResponse, SetRequest, SetResponse,
};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Arg, Command, DEFAULT_COMMAND, Flag, FlagKind};
use rusd_ctl::client::{RpcError, method, quiet_client};
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::OutputBuffer;
use rusd_gocompat::quote;
use tonic::Code;

const CLIENT: Flag =
    Flag::new("client", FlagKind::Text, "", "IP address of the client that the limit applies to");
const LOGIN: Flag = Flag::new(
    "login",
    FlagKind::Text,
    "",
    "username[:password] for authentication, when --user names the limited user",
);

const SET: Command = Command {
    usage: "set PREFIX [--size=SIZE] [--writes=N/s]\n\
        set --user=NAME --in-flight=N\n\
        set --client=ADDRESS --in-flight=N",
    about: "Set a limit, replacing any existing one",
    details: "PREFIX selects all keys that start with it; \"\" selects all keys. If several \
        prefixes match a key, all limits apply.\n\n\
        Size: the bytes of live keys and values, without history; `rusd top` shows it as \
        SIZE. A write that would exceed the limit is rejected with an out-of-space error. \
        Deletes and other writes that reduce the size always pass. All members enforce it \
        identically. Puts are also rejected, until the next compaction, while the history \
        of the prefix exceeds both the limit and the free space of the store.\n\n\
        Writes: puts and deletes per second, counted by each member for its own clients; \
        deletes are never rejected, and count only if they delete a key.\n\n\
        In flight: concurrent key and lease requests on one member, per authenticated user \
        or per client address. Watches, keep-alives, locks, elections and authentication \
        don't count. A request over the write rate or the in-flight limit fails \
        immediately with \"too many requests\".\n\n\
        Without PREFIX or --client, --user names the user to limit; authenticate with \
        --login or ETCDCTL_USER in that case. With authentication enabled, setting limits \
        requires the root role.",
    examples: "rusd limit set /registry/events/ --size=1GiB --writes=200/s\n\
        rusd limit set --client=10.0.0.7 --in-flight=100",
    run: Some(|call| Box::pin(run_set(call))),
    flags: &[
        Flag::new(
            "size",
            FlagKind::Text,
            "",
            "Maximum total size of the keys and values, such as 1GiB",
        ),
        Flag::new("writes", FlagKind::Text, "", "Maximum write rate per member, such as 200/s"),
        Flag::new(
            "in-flight",
            FlagKind::Uint,
            "0",
            "Maximum number of concurrent requests per member",
        ),
        CLIENT,
        LOGIN,
    ],
    ..DEFAULT_COMMAND
};

const REMOVE: Command = Command {
    usage: "remove PREFIX\n\
        remove --user=NAME\n\
        remove --client=ADDRESS",
    about: "Remove a limit",
    run: Some(|call| Box::pin(run_remove(call))),
    flags: &[
        Flag::bool("size", "Remove only the size limit"),
        Flag::bool("writes", "Remove only the write rate limit"),
        CLIENT,
        LOGIN,
    ],
    ..DEFAULT_COMMAND
};

const LIST: Command = Command {
    usage: "list",
    about: "List all limits, their usage and the number of requests that each has rejected",
    run: Some(|call| Box::pin(show::list(call))),
    flags: &[Flag::bool("cluster", "Query all members, not only the endpoints"), LOGIN],
    ..DEFAULT_COMMAND
};

static LIMIT: Command = Command {
    usage: "limit",
    about: "Manage size, rate and concurrency limits for key prefixes, users and clients",
    subcommands: &[SET, LIST, REMOVE],
    ..DEFAULT_COMMAND
};

/// `rusd limit`.
pub fn limit() -> NativeCommand {
    NativeCommand::new(&LIMIT, |call| {
        let run = call.path.command().run.expect("each subcommand has a handler");
        run(call)
    })
}

/// What a limit applies to.
#[derive(Debug, PartialEq, Eq)]
enum Subject {
    /// Keys with this prefix.
    Keys(Arg),
    /// Requests of a user or a client.
    Requests(Kind, String),
}

impl Subject {
    /// Parses the subject. Without a prefix or `--client`, `--user` names the subject, and
    /// credentials come from `--login`.
    fn of(call: &mut Invocation) -> Outcome<Self> {
        let (client, user) = (call.flags.text("client"), call.flags.text("user"));
        let subject = match &call.args[..] {
            [_, second, ..] => {
                return fail(
                    USAGE_ERROR,
                    format!("unexpected argument {}: a limit takes one prefix", quote(second)),
                );
            }
            [_] if !client.is_empty() => {
                return fail(USAGE_ERROR, "PREFIX and --client are mutually exclusive");
            }
            [prefix] => Self::Keys(prefix.clone()),
            [] if !client.is_empty() => Self::Requests(Kind::Client, client),
            [] if user.is_empty() => {
                return fail(
                    USAGE_ERROR,
                    "missing subject of the limit: give a PREFIX, --user or --client",
                );
            }
            [] if user.contains(':') => {
                return fail(
                    USAGE_ERROR,
                    "--user names the limited user here; authenticate with \
                     --login=username:password",
                );
            }
            [] => {
                call.flags.reset("user");
                Self::Requests(Kind::User, user)
            }
        };
        apply_login(call)?;
        Ok(subject)
    }
}

/// Uses `--login` as the credentials, in place of `--user`.
fn apply_login(call: &mut Invocation) -> Outcome {
    let login = call.flags.bytes("login");
    match () {
        () if login.is_empty() => Ok(()),
        () if call.flags.is_set("user") => {
            fail(USAGE_ERROR, "conflicting credentials: both --login and --user are set")
        }
        () => {
            call.flags.set_from_env("user", &login);
            Ok(())
        }
    }
}

async fn run_set(mut call: Invocation) -> Outcome {
    let subject = Subject::of(&mut call)?;
    let given = |name: &str| call.flags.is_set(name).then(|| call.flags.text(name));
    let (size, writes) = (given("size"), given("writes"));
    let in_flight = call.flags.is_set("in-flight").then(|| call.flags.uint("in-flight"));
    let limits = match (subject, in_flight) {
        (Subject::Keys(_), Some(_)) => {
            return fail(USAGE_ERROR, "--in-flight is for a user (--user) or a client (--client)");
        }
        (Subject::Keys(_), None) if size.is_none() && writes.is_none() => {
            return fail(USAGE_ERROR, "--size or --writes is missing");
        }
        (Subject::Keys(prefix), None) => {
            let limit = |kind: Kind, most| Limit {
                kind: kind as i32,
                prefix: prefix.clone(),
                name: String::new(),
                most,
            };
            let size = size
                .map(|size| values::size(&size))
                .transpose()?
                .map(|most| limit(Kind::Size, most));
            let writes = writes
                .map(|rate| values::rate(&rate))
                .transpose()?
                .map(|most| limit(Kind::Writes, most));
            size.into_iter().chain(writes).collect()
        }
        (Subject::Requests(..), _) if size.is_some() || writes.is_some() => {
            return fail(USAGE_ERROR, "--size and --writes require a PREFIX");
        }
        (Subject::Requests(..), None) => return fail(USAGE_ERROR, "--in-flight is missing"),
        (Subject::Requests(kind, name), Some(most)) => {
            vec![Limit { kind: kind as i32, prefix: Arg::new(), name, most }]
        }
    };
    let settings = call.settings().await?;
    let client = quiet_client(&settings).await?;
    client
        .call::<_, SetResponse>(method::LIMITS_SET, SetRequest { limits }, settings.deadline())
        .await
        .or_else(request_failed)?;
    done()
}

async fn run_remove(mut call: Invocation) -> Outcome {
    let subject = Subject::of(&mut call)?;
    let only = [(Kind::Size, call.flags.bool("size")), (Kind::Writes, call.flags.bool("writes"))];
    let limits = match subject {
        Subject::Keys(prefix) => {
            let all = only.iter().all(|(_, is_named)| !is_named);
            let limit = |kind: Kind| Limit {
                kind: kind as i32,
                prefix: prefix.clone(),
                ..Limit::default()
            };
            only.into_iter()
                .filter(|(_, is_named)| all || *is_named)
                .map(|(kind, _)| limit(kind))
                .collect()
        }
        Subject::Requests(kind, name) => {
            vec![Limit { kind: kind as i32, name, ..Limit::default() }]
        }
    };
    let settings = call.settings().await?;
    let client = quiet_client(&settings).await?;
    client
        .call::<_, RemoveResponse>(
            method::LIMITS_REMOVE,
            RemoveRequest { limits },
            settings.deadline(),
        )
        .await
        .or_else(request_failed)?;
    done()
}

fn done() -> Outcome {
    let mut text = OutputBuffer::default();
    text.line("OK");
    text.print();
    Ok(())
}

/// Fails the command with the error of an RPC.
fn request_failed<T>(failure: RpcError) -> Outcome<T> {
    Err(Exit::Error(FAILED, describe(failure)))
}

fn describe(failure: RpcError) -> String {
    let is_unknown =
        failure.code == Code::Unimplemented || failure.text.contains("unknown service");
    if is_unknown {
        "limits are not supported by etcd members or by the first releases of rusd".into()
    } else {
        failure.reason()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_ctl::args::CommandPath;
    use rusd_ctl::native::PROGRAM;

    fn subject(args: &[&str]) -> Result<(Subject, String), String> {
        let path = CommandPath(vec![&PROGRAM, &SET]);
        let mut flags = path.flags();
        let args = flags
            .parse(&args.iter().map(|arg| arg.as_bytes().to_vec()).collect::<Vec<_>>())
            .expect("known flags");
        let mut call =
            Invocation { path, flags, args, raw_args: Vec::new(), environment: Vec::new() };
        match Subject::of(&mut call) {
            Ok(subject) => Ok((subject, call.flags.text("user"))),
            Err(Exit::Error(USAGE_ERROR, message)) => Err(message),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn user_flag_is_the_login_or_the_subject() {
        let keys = |prefix: &str| Subject::Keys(prefix.into());
        let calls = |kind, name: &str| Subject::Requests(kind, name.into());
        for (args, expected, login) in [
            (&["/a/", "--size=1GiB"][..], keys("/a/"), ""),
            (&["", "--user=root:pw"], keys(""), "root:pw"),
            (&["--user=ann", "--in-flight=1"], calls(Kind::User, "ann"), ""),
            (&["--user=ann", "--login=root:pw"], calls(Kind::User, "ann"), "root:pw"),
            (&["--client=::1", "--user=root:pw"], calls(Kind::Client, "::1"), "root:pw"),
        ] {
            assert_eq!(subject(args), Ok((expected, login.to_owned())), "{args:?}");
        }
        for args in [
            &[][..],
            &["a", "b"],
            &["a", "--client=::1"],
            &["--user=root:pw"],
            &["a", "--user=root:pw", "--login=root:pw"],
        ] {
            assert!(subject(args).is_err(), "{args:?}");
        }
    }
}
