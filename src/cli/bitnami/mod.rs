//! What Bitnami's Helm chart expects of its image. The files in `packaging/bitnami` call
//! `rusd bitnami HOOK`.
//!
//! | hook | when | what it does |
//! |---|---|---|
//! | `run`, or no command | a member's pod starts | as `rusd join`, with the chart's snapshots |
//! | `healthcheck` | a probe | asks its own member's `/readyz` |
//! | `preupgrade` | before `helm upgrade`, from chart 11 | `rusd keep` |
//! | `prestop` | a pod stops, up to chart 10 | removes the fourth member, or a later one |
//! | `snapshot` | the job of `disasterRecovery` | `snapshots.rs` |
//! | `env` | the defragmentation job | prints etcdctl's variables for a shell |

mod snapshots;
mod user;

use super::bitnami_variables::{Outcome, Variables};
use super::pod::{self, Chart, ChartKind, Source, membership};
use super::{EXIT_FAILURE, join, member, print, print_stderr};
use clap::{Arg, ArgMatches, Command};
use rusd_config::{Config, Flags};
use rusd_gocompat::shell_quote;
use rusd_migration::takeover::TakeOver;
use rusd_storage::layout;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

/// A stopping pod cannot tell a scale-down from a restart. So this many members always stay, or
/// else the deletion of all pods would leave a single copy of the data.
const PERMANENT_MEMBERS: usize = 3;
const PEER_PORT: &str = ":2380";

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
    let mut variables = Variables(super::environment());
    let done = match hook {
        "run" => match prepare_member(&mut variables, flags) {
            Ok(()) => return member::run(flags, &variables.0, true),
            Err(error) => Err(error),
        },
        "healthcheck" => check_health(&variables),
        "preupgrade" => before_upgrade(&variables),
        "prestop" => before_stop(&variables),
        "snapshot" => snapshots::save(&variables),
        _ => match variables.for_clients() {
            Ok(all) => {
                let export = |(name, value)| format!("export {name}={}\n", shell_quote(value));
                return print(&all.into_iter().map(export).collect::<String>());
            }
            Err(error) => Err(error),
        },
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

/// The client URLs of all pods. Unless they are given, they differ from this pod's only in their
/// first label.
fn endpoints(variables: &Variables, config: &Config) -> Vec<String> {
    let given = variables.text(join::ENDPOINTS_VARIABLE);
    if !given.is_empty() {
        return given.split(',').map(String::from).collect();
    }
    let own = format!("://{}.", config.name);
    let Some(url) = config.advertise_client_urls.iter().find(|url| url.contains(&own)) else {
        return config.advertise_client_urls.clone();
    };
    let names = config.initial_cluster.iter().map(|(name, _)| name);
    names.map(|name| url.replacen(&own, &format!("://{name}."), 1)).collect()
}

fn prepare_member(variables: &mut Variables, flags: &[String]) -> Outcome {
    variables.check_support()?;
    let mut has_run = config(variables, flags)?.join_existing;
    // With `existing`, a new pod could start only once all other new pods are members too.
    variables.0.retain(|(name, _)| name != "ETCD_INITIAL_CLUSTER_STATE");
    let config = config(variables, flags)?;
    user::claim_new_volume(variables, &config.data_dir)?;
    snapshots::record_start(variables, TakeOver::new(&config).holds_etcd());
    // A member with data must start even if the volume of the snapshots hangs.
    if !config.data_dir.join(layout::MEMBER).exists()
        && let Some(directory) = snapshots::overlooked(variables)
    {
        say(&format!(
            "{} has snapshots, so no empty cluster is started. Set ETCD_SNAPSHOTS_DIR in \
             extraEnvVars to the snapshotsDir of this release",
            directory.display()
        ));
        has_run = true;
    }
    let mut others = endpoints(variables, &config);
    others.retain(|url| !config.advertise_client_urls.contains(url));
    let chosen_by = Variables(variables.0.clone());
    let chart = Chart {
        kind: ChartKind::Bitnami {
            has_disaster_recovery: variables.is_on("ETCD_DISASTER_RECOVERY"),
            has_password: variables.root_password()?.is_some(),
        },
        cluster: variables.admin(&others)?,
        others,
        may_replace: true,
        has_run,
        has_two_sites: false,
        source: Box::new(move || {
            let path = snapshots::choose(&chosen_by)?.map(|it| it.to_string_lossy().into_owned());
            Ok(path.map(|path| Source { name: path.clone(), arguments: vec![path] }))
        }),
    };
    let (data_dir, wal_dir) = (config.data_dir.clone(), config.wal_dir.clone());
    pod::prepare(config, flags.to_vec(), chart)?;
    user::become_owner(variables, &data_dir, wal_dir.as_deref())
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
    let (names, endpoints): (BTreeSet<String>, Vec<String>) =
        pods.map(|(name, url)| (name.into(), client_url(variables, url))).unzip();
    if names.is_empty() {
        say("no pod will remain, so all members stay as they are");
        return Ok(());
    }
    Ok(join::keep_only(&variables.admin(&endpoints)?, &names)?)
}

/// Charts 11.0.0 and 11.0.1 give the job peer URLs instead.
fn client_url(variables: &Variables, url: &str) -> String {
    match membership::host_and_port(url).strip_suffix(PEER_PORT) {
        Some(host) => variables.client_url(host),
        None => url.into(),
    }
}

fn before_stop(variables: &Variables) -> Outcome {
    if variables.is_on("ETCD_DISABLE_PRESTOP") {
        return Ok(());
    }
    let config = config(variables, &[])?;
    let ordinal: usize = config.name.rsplit('-').next().unwrap_or_default().parse()?;
    // A member that is not converted yet must stay as etcd has left it.
    let stored = rusd_identity::load(&rusd_identity::bootstrap::member_dir(&config));
    let Some(stored) = stored.ok().flatten().filter(|_| ordinal >= PERMANENT_MEMBERS) else {
        return Ok(());
    };
    Ok(membership::remove(&variables.admin(&endpoints(variables, &config))?, stored.member_id)?)
}

#[test]
fn the_upgrade_job_reaches_the_client_port_whichever_it_is_given() {
    let tls = Variables(vec![("ETCD_CERT_FILE".into(), "cert.pem".into())]);
    assert_eq!(client_url(&tls, "http://etcd-0.all:2380"), "https://etcd-0.all:2379");
    assert_eq!(client_url(&tls, "http://etcd-0.all:12380"), "http://etcd-0.all:12380");
}
