//! Host names resolve as they do for etcd, whichever C library the binary has.

use crate::boot::dns::{Dns, Record};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, is_static, rusd, tool};
use std::process::Command;

fn zone() -> Vec<(String, Record)> {
    let records = [
        ("m.site.corp.test", Record::Localhost),
        ("m.site.corp.test.cdn.test", Record::Empty),
        ("m.site.corp.test.old.test", Record::ServFail),
        ("four.test", Record::NoIpv6),
        ("four.test", Record::Localhost),
        ("shadowed.test", Record::Localhost),
    ];
    records.map(|(name, record)| (name.to_owned(), record)).to_vec()
}

/// Whether this `etcdctl` reaches the member by a host name.
fn reaches(mut etcdctl: Command, cluster: &Cluster, host: &str, is_expected: bool) -> bool {
    let url = cluster.members[0].client_url().replace("127.0.0.1", host);
    // The client retries a failed lookup until its time is over.
    let timeout = if is_expected { "30s" } else { "500ms" };
    etcdctl.args(["get", "k", "--endpoints", &url]);
    etcdctl.args(["--dial-timeout", timeout, "--command-timeout", timeout]);
    run(etcdctl, TEST_TIMEOUT).code == Some(0)
}

fn own_etcdctl(dns: &Dns) -> Command {
    let mut command = dns.command(&rusd());
    command.arg("ctl");
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn names_resolve_as_they_do_for_etcdctl() {
    let (Some(dns), Some(ignorant)) = (Dns::start(zone()), Dns::start(Vec::new())) else { return };
    let cluster = Cluster::running(1, &[]).await;
    let with = |more: &str| dns.line() + more;
    // Nothing listens on 127.0.0.2.
    let hosts = "127.0.0.1 Filed.test\n127.0.0.2 shadowed.test";
    for (host, settings, sources, is_found) in [
        ("m.site", with("search corp.test"), "files dns", true),
        ("m.site.", with("search corp.test"), "files dns", false),
        ("m.site.corp.test", with("search cdn.test\noptions ndots:5"), "files dns", true),
        ("m.site.corp.test", with("search old.test\noptions ndots:5"), "files dns", true),
        ("m.site.corp.test", with(&ignorant.line()), "files dns", true),
        ("m.site.corp.test", ignorant.line() + &dns.line(), "files dns", false),
        ("four.test", with(""), "files dns", true),
        ("four.test", with("options single-request"), "files dns", true),
        ("four.test", with(""), "files", false),
        ("filed.test.", with(""), "files dns", true),
        ("shadowed.test", with(""), "files dns", false),
        ("shadowed.test", with(""), "dns files", true),
    ] {
        dns.set_files([&settings, hosts, &format!("hosts: {sources}")]);
        for etcdctl in [dns.command(&tool("etcdctl")), own_etcdctl(&dns)] {
            let case = format!("{host} with {settings:?} and {sources:?}: {etcdctl:?}");
            assert_eq!(reaches(etcdctl, &cluster, host, is_found), is_found, "{case}");
        }
    }
}

/// A module for glibc that gives every name the address 127.0.0.1.
const NSS_MODULE: &str = r#"
#include <netdb.h>
#include <nss.h>
static char loopback[] = {127, 0, 0, 1}, *addresses[] = {loopback, 0}, *aliases[] = {0};
enum nss_status _nss_all_gethostbyname2_r(const char *name, int family, struct hostent *host) {
    if (family != AF_INET) return NSS_STATUS_NOTFOUND;
    *host = (struct hostent){(char *)name, aliases, AF_INET, sizeof loopback, addresses};
    return NSS_STATUS_SUCCESS;
}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn only_a_build_with_glibc_asks_its_modules_and_obeys_its_variables() {
    let Some(dns) = Dns::start(zone()) else { return };
    let cluster = Cluster::running(1, &[]).await;
    std::fs::write(cluster.root().join("nss.c"), NSS_MODULE).expect("it writes");
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-o", "libnss_all.so.2", "nss.c"])
        .current_dir(cluster.root());
    assert_eq!(run(compiler, TEST_TIMEOUT).code, Some(0));
    let has_glibc = !is_static(&rusd());
    for (host, sources, is_found) in [
        ("unknown.test", "all dns", has_glibc),
        ("unknown.test", "dns all", has_glibc),
        ("m.site", "dns", has_glibc),
        ("m.site.corp.test", "all", true),
    ] {
        dns.set_files([&dns.line(), "", &format!("hosts: {sources}")]);
        let mut etcdctl = own_etcdctl(&dns);
        etcdctl.env("LD_LIBRARY_PATH", cluster.root()).env("LOCALDOMAIN", "corp.test");
        assert_eq!(reaches(etcdctl, &cluster, host, is_found), is_found, "{host} with {sources}");
    }
}
