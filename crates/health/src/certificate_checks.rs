//! Health checks of certificates: the members' own, their CAs', and their clients'.

use super::member::{CERTIFICATE_WARN_SECS, Member};
use super::member_checks::days;
use super::report::{CheckContext, Finding, Step, names};
use std::collections::BTreeSet;

/// The metric gives the remaining time, so the expiry derived from it is off by a few seconds.
const EXPIRY_TOLERANCE_SECS: u64 = 60;
/// A finding names at most this many clients.
const MAX_NAMED_CLIENTS: usize = 10;

/// The CA comes first, because no certificate can be renewed beyond its expiry.
pub fn findings(context: &CheckContext<'_>) -> Vec<Finding> {
    let members = context.cluster.members.iter().flat_map(|member| of_member(context, member));
    of_authority(context).into_iter().chain(members).chain(of_clients(context)).collect()
}

fn of_member(context: &CheckContext<'_>, member: &Member) -> Vec<Finding> {
    let sides = match (member.certificate_ends, member.peer_certificate_ends) {
        // Most members use one certificate for both.
        (Some(client), Some(peer)) if client.abs_diff(peer) < EXPIRY_TOLERANCE_SECS => {
            vec![("server and peer", "--cert-file and --peer-cert-file", Some(client))]
        }
        (client, peer) => {
            vec![("server", "--cert-file", client), ("peer", "--peer-cert-file", peer)]
        }
    };
    let finding = |(side, flag, expiry): (&str, &str, Option<i64>)| {
        let text = format!(
            "The {side} certificate of {} {}. Renew it where the CA is. Then install the \
             member's bundle again, or replace the file given by {flag}; no restart is needed.",
            member.name,
            describe_expiry(context, expiry?)?
        );
        let next = vec![renew("--renew")];
        Some(Finding { name: "certificate", members: names(&[member]), text, next })
    };
    let renewals = member.renewal_problems.iter().map(|(side, problem)| Finding {
        name: "certificate",
        members: names(&[member]),
        text: format!(
            "The TLS files for the {side} port of {} were replaced, and {}. Open connections hide \
             that; correct the files before a member restarts.",
            member.name,
            describe_renewal_problem(problem)
        ),
        next: vec![Step { on: Some(member.name.clone()), command: "rusd doctor".into() }],
    });
    sides.into_iter().filter_map(finding).chain(renewals).collect()
}

/// Explains a `problem` of the metric `rusd_certificate_problem`.
pub fn describe_renewal_problem(problem: &str) -> &'static str {
    match problem {
        "unreadable" => "one cannot be read, or the key does not match the certificate",
        "no_server_auth" => "the certificate lacks the key usage serverAuth",
        "no_client_auth" => "the certificate lacks the key usage clientAuth",
        "host_missing" => "the certificate does not name an advertised host",
        "not_yet_valid" => "the certificate is not valid yet",
        _ => {
            "a member with the same CAs, revocation list and allowed names rejects the certificate"
        }
    }
}

fn of_authority(context: &CheckContext<'_>) -> Option<Finding> {
    let (members, when) = expiring(context, |member| member.ca_certificate_ends)?;
    let text = format!(
        "A CA certificate on {} {when}. Everything that it has signed expires with it. Renew it, \
         and install it with the renewed certificates on all members and clients.",
        names(&members).join(", ")
    );
    let next = vec![renew("--renew-ca")];
    Some(Finding { name: "ca_certificate", members: names(&members), text, next })
}

fn of_clients(context: &CheckContext<'_>) -> Option<Finding> {
    let (members, when) = expiring(context, |member| member.client_certificate_ends)?;
    let clients: BTreeSet<&str> =
        members.iter().flat_map(|member| &member.expiring_clients).map(String::as_str).collect();
    let mut next = Vec::new();
    let who = if clients.is_empty() {
        let command = "journalctl -u rusd -g 'client certificate'".into();
        next.push(Step { on: Some(members[0].name.clone()), command });
        "The member's log names the client".to_owned()
    } else {
        let named: Vec<&str> = clients.iter().copied().take(MAX_NAMED_CLIENTS).collect();
        let more = if named.len() < clients.len() { "; and more" } else { "" };
        format!("Due for renewal: {}{more}", named.join("; "))
    };
    next.push(renew("--renew"));
    let text = format!(
        "A client certificate {when}. {who}. Renew it where the CA is, install it on the client, \
         and make the client reconnect."
    );
    Some(Finding { name: "client_certificate", members: names(&members), text, next })
}

/// The members that report an expiry that is near, and the earliest one in words.
fn expiring<'a>(
    context: &'a CheckContext<'_>,
    expiry: fn(&Member) -> Option<i64>,
) -> Option<(Vec<&'a Member>, String)> {
    let when = describe_expiry(context, context.reachable().filter_map(expiry).min()?)?;
    let is_near =
        |member: &&Member| expiry(member).and_then(|at| describe_expiry(context, at)).is_some();
    Some((context.reachable().filter(is_near).collect(), when))
}

/// `None` if the expiry is not near.
fn describe_expiry(context: &CheckContext<'_>, expiry: i64) -> Option<String> {
    match expiry.saturating_sub(context.now_secs) {
        CERTIFICATE_WARN_SECS.. => None,
        left @ 0.. => Some(format!("expires in {}", days(left))),
        left => Some(format!("expired {} ago", days(left.saturating_neg()))),
    }
}

fn renew(flag: &str) -> Step {
    Step { on: None, command: format!("rusd certs DIR {flag}") }
}
