//! What Bitnami's Helm chart expects of its image. The files in `packaging/bitnami` call
//! `rusd bitnami HOOK`.
//!
//! | hook | when | what it does |
//! |---|---|---|
//! | `run`, or no command | a member's pod starts | `start.rs`, and then `rusd join` |
//! | `healthcheck` | a probe | asks its own member's `/readyz` |
//! | `preupgrade` | before `helm upgrade`, from chart 11 | `rusd keep` |
//! | `prestop` | a pod stops, up to chart 10 | removes the fourth member, or a later one |
//! | `snapshot` | the job of `disasterRecovery` | `snapshots.rs` |
//! | `env` | the defragmentation job | prints etcdctl's variables for a shell |

mod snapshots;
mod start;

use super::bitnami_variables::{Outcome, Variables};
use super::{EXIT_FAILURE, join, print, print_stderr};
use clap::{Arg, ArgMatches, Command};
use rusd_config::{Config, Flags};
use rusd_gocompat::shell_quote;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use std::time::Duration;

/// A stopping pod cannot tell a scale-down from a restart. So this many members always stay, or
/// else the deletion of all pods would leave a single copy of the data.
const PERMANENT_MEMBERS: usize = 3;

pub fn command() -> Command {
    let hooks = ["run", "healthcheck", "preupgrade", "prestop", "snapshot", "env"];
    Command::new("bitnami")
        .about("Run a hook of Bitnami's Helm chart; for pods")
        .hide(true)
        .arg(Arg::new("hook").required(true).value_parser(hooks))
        .arg(Arg::new("flags").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true))
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let flags = Vec::from_iter(matches.get_many::<String>("flags").into_iter().flatten().cloned());
    run_hook(matches.get_one::<String>("hook").expect("clap requires it"), &flags)
}

/// `flags` are those of the member, for the hook `run`.
pub fn run_hook(hook: &str, flags: &[String]) -> ExitCode {
    let variables = Variables(super::environment());
    let done = match hook {
        "run" => start::run(&variables, flags),
        "healthcheck" => check_health(&variables),
        "preupgrade" => before_upgrade(&variables),
        "prestop" => before_stop(&variables),
        "snapshot" => snapshots::save(&variables),
        _ => variables.for_clients().map(|all| {
            for (name, value) in all {
                print(&format!("export {name}={}\n", shell_quote(value)));
            }
        }),
    };
    done.map_or_else(
        |error| {
            say(&error.to_string());
            ExitCode::from(EXIT_FAILURE)
        },
        |()| ExitCode::SUCCESS,
    )
}

fn say(text: &str) {
    print_stderr(&format!("rusd: {text}\n"));
}

fn config(variables: &Variables, flags: &[String]) -> Outcome<Config> {
    Ok(Config::new(&Flags::read(flags, &variables.0)?)?)
}

/// The client URLs of all pods. They differ from this pod's only in their first label.
fn endpoints(config: &Config) -> Vec<String> {
    let own = format!("://{}.", config.name);
    let Some(url) = config.advertise_client_urls.iter().find(|url| url.contains(&own)) else {
        return config.advertise_client_urls.clone();
    };
    let names = config.initial_cluster.iter().map(|(name, _)| name);
    names.map(|name| url.replacen(&own, &format!("://{name}."), 1)).collect()
}

/// Replaces this process with another command of rusd, which reaches the cluster at `endpoints`.
fn continue_as(
    words: &[String],
    variables: &Variables,
    endpoints: &[String],
    switches: &[&str],
) -> Outcome {
    let mut command = std::process::Command::new(std::env::current_exe()?);
    command.args(words).envs(variables.for_clients()?);
    // With `existing`, a new pod could start only once all other new pods are members too.
    command.env_remove("ETCD_INITIAL_CLUSTER_STATE");
    command.env(join::ENDPOINTS_VARIABLE, endpoints.join(","));
    Err(command.envs(switches.iter().map(|name| (name, "true"))).exec().into())
}

/// It needs neither DNS nor a login, so that a failure of those restarts no member.
fn check_health(variables: &Variables) -> Outcome {
    let config = config(variables, &[])?;
    let url = config.listen_client_urls.first().ok_or("there is no client URL")?;
    let url = url.as_str().replace("0.0.0.0", "127.0.0.1").replace("[::]", "[::1]");
    let own = variables
        .admin(std::slice::from_ref(&url))?
        .with("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true");
    match own.readiness(url.trim_end_matches('/')) {
        Some((true, _)) => Ok(()),
        Some((false, text)) => Err(text.into()),
        None => Err(format!("no response from {url}").into()),
    }
}

/// In this job, `ETCD_INITIAL_CLUSTER` has the client URLs of the pods that will remain.
fn before_upgrade(variables: &Variables) -> Outcome {
    // What the pods would refuse must stop the upgrade before it replaces one.
    variables.check_support()?;
    std::thread::sleep(Duration::from_secs(variables.number("ETCD_PREUPGRADE_START_DELAY", 0)?));
    let pods =
        variables.text("ETCD_INITIAL_CLUSTER").split(',').filter_map(|it| it.split_once('='));
    let (mut words, endpoints): (Vec<String>, Vec<String>) =
        pods.map(|(name, url)| (name.into(), url.into())).unzip();
    if words.is_empty() {
        say("no pod will remain, so all members stay as they are");
        return Ok(());
    }
    words.insert(0, "keep".into());
    continue_as(&words, variables, &endpoints, &[])
}

fn before_stop(variables: &Variables) -> Outcome {
    let config = config(variables, &[])?;
    let ordinal: usize = config.name.rsplit('-').next().unwrap_or_default().parse()?;
    // A member that is not converted yet must stay as etcd has left it.
    let stored = rusd_identity::load(&rusd_identity::bootstrap::member_dir(&config));
    let Some(stored) = stored.ok().flatten().filter(|_| ordinal >= PERMANENT_MEMBERS) else {
        return Ok(());
    };
    Ok(join::remove(&variables.admin(&endpoints(&config))?, stored.member_id)?)
}
