//! The `member` commands: list, add, remove, update, promote.

use super::is_serializable;
use crate::Invocation;
use crate::args::text;
use crate::client::{ClientInner, Deadline, method};
use crate::exit::{BAD_ARGS, FAILED, Outcome, fail};
use crate::pb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse, ResponseHeader,
};
use crate::print::json::HexMembers;
use crate::print::{Fields, Format, OutputBuffer, Printer, json, shown_name, stdout, table};
use prost::Message;
use rusd_gocompat::{parse_uint, quote};
use serde::Serialize;

const HEADER: [&str; 6] = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];

fn row(member: &Member) -> Vec<String> {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    let (peers, clients) = (member.peer_ur_ls.join(","), member.client_ur_ls.join(","));
    vec![
        format!("{:x}", member.id),
        status.into(),
        shown_name(&member.name),
        shown_name(&peers),
        shown_name(&clients),
        member.is_learner.to_string(),
    ]
}

pub async fn list(mut call: Invocation) -> Outcome {
    let is_serializable = is_serializable(&call.flags.text("consistency"), "l")?;
    let (client, printer, deadline) = call.connect().await?;
    let response: MemberListResponse = client.members(!is_serializable, deadline).await?;
    if printer.format == Format::Table {
        table(&HEADER, &response.members.iter().map(row).collect::<Vec<_>>());
        return Ok(());
    }
    let fields = |fields: &mut Fields| {
        fields.header(response.header.as_ref());
        for member in &response.members {
            fields.id("ID", member.id);
            fields.quoted("Name", &member.name);
            member.peer_ur_ls.iter().for_each(|url| fields.quoted("PeerURL", url));
            member.client_ur_ls.iter().for_each(|url| fields.quoted("ClientURL", url));
            fields.field("IsLearner", member.is_learner);
            fields.gap();
        }
    };
    let simple = |text: &mut OutputBuffer| {
        response.members.iter().for_each(|member| text.line(row(member).join(", ")))
    };
    let hex = HexMembers::new(response.header.as_ref(), None, &response.members);
    show(printer, &response, &hex, simple, Some(fields))
}

/// Prints a membership response. These are the only ones whose JSON `--hex` affects.
fn show<M: Message + Serialize>(
    printer: Printer,
    response: &M,
    hex: &HexMembers,
    simple: impl FnOnce(&mut OutputBuffer),
    fields: Option<impl FnOnce(&mut Fields)>,
) -> Outcome {
    if printer.hex && printer.format == Format::Json {
        let mut line = json::text(hex);
        line.push(b'\n');
        stdout(&line);
        return Ok(());
    }
    printer.print(response, || Ok(response.encode_to_vec()), simple, fields)
}

/// Prints the result of a membership change.
fn changed<M: Message + Serialize>(
    printer: Printer,
    response: &M,
    (header, member, members): (Option<&ResponseHeader>, Option<&Member>, &[Member]),
    message: &str,
) -> Outcome {
    let simple = |text: &mut OutputBuffer| {
        text.line(format!("{message} cluster {:16x}", header.map_or(0, |header| header.cluster_id)))
    };
    show(
        printer,
        response,
        &HexMembers::new(header, member, members),
        simple,
        None::<fn(&mut Fields)>,
    )
}

/// Resolves an argument to a member ID: a hex ID as in etcdctl, or else a name or peer URL. If
/// nothing matches, returns the result of parsing it as an ID.
pub async fn resolve_member(
    client: &ClientInner,
    arg: &str,
    deadline: Deadline,
) -> Result<u64, String> {
    // A serializable read, so that this also works without quorum.
    let members =
        client.members(false, deadline).await.map(|response| response.members).unwrap_or_default();
    let id = parse_uint(arg, 16).map_err(|error| error.to_string());
    if let Ok(id) = id
        && members.iter().any(|member| member.id == id)
    {
        return Ok(id);
    }
    let is_match = |member: &&Member| {
        !arg.is_empty() && (member.name == arg || member.peer_ur_ls.iter().any(|url| url == arg))
    };
    match members.iter().filter(is_match).collect::<Vec<_>>()[..] {
        [member] => Ok(member.id),
        _ => id,
    }
}

async fn id(call: &Invocation, client: &ClientInner, deadline: Deadline) -> Outcome<u64> {
    let meant = resolve_member(client, &call.arg(0), deadline).await;
    meant.or_else(|message| {
        fail(BAD_ARGS, format!("bad member ID arg ({message}), expecting ID in Hex"))
    })
}

pub async fn add(mut call: Invocation) -> Outcome {
    match &call.args[..] {
        [] => return fail(BAD_ARGS, "member name not provided"),
        [_] => {}
        args => {
            let urls = args
                .iter()
                .map(|arg| text(arg))
                .filter(|arg| arg.to_lowercase().starts_with("http"));
            let advice: String =
                urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
            return fail(BAD_ARGS, format!("too many arguments{advice}"));
        }
    }
    let (name, urls, is_learner) =
        (call.arg(0), call.flags.text("peer-urls"), call.flags.bool("learner"));
    if urls.is_empty() {
        return fail(BAD_ARGS, "member peer urls not provided");
    }
    let (client, printer, deadline) = call.connect().await?;
    let request = MemberAddRequest { peer_ur_ls: peer_urls(&urls)?, is_learner };
    let response: MemberAddResponse = client.call(method::MEMBER_ADD, request, deadline).await?;
    let member = response.member.clone().unwrap_or_default();
    let kind = if member.is_learner { " as learner " } else { " " };
    let message = format!("Member {:16x} added{kind}to", member.id);
    changed(
        printer,
        &response,
        (response.header.as_ref(), response.member.as_ref(), &response.members),
        &message,
    )?;
    if printer.format != Format::Simple {
        return Ok(());
    }
    let mut text = OutputBuffer::default();
    text.line("");
    settings(&name, &urls, member.id, &response.members, quote)
        .iter()
        .for_each(|line| text.line(line));
    text.print();
    Ok(())
}

/// The environment variables with which the member added under `id` must start.
pub fn settings(
    name: &str,
    urls: &str,
    id: u64,
    members: &[Member],
    quote: fn(&str) -> String,
) -> [String; 4] {
    let named = |one: &Member| {
        let name = if one.id == id { name } else { &one.name };
        one.peer_ur_ls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
    };
    let cluster: Vec<String> = members.iter().flat_map(named).collect();
    [
        format!("ETCD_NAME={}", quote(name)),
        format!("ETCD_INITIAL_CLUSTER={}", quote(&cluster.join(","))),
        format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quote(urls)),
        "ETCD_INITIAL_CLUSTER_STATE=\"existing\"".to_owned(),
    ]
}

/// Parses peer URLs, with the client-side validation of etcd's client.
pub fn peer_urls(urls: &str) -> Outcome<Vec<String>> {
    let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
    for url in urls.iter().map(|url| url.trim()) {
        let (scheme, rest) = url.split_once(':').unwrap_or(("", url));
        let is_scheme = |text: &str| text.starts_with(|first: char| first.is_ascii_alphabetic());
        let error = match scheme {
            "http" | "https" => {
                let address = rest.trim_start_matches('/');
                let (host, path) =
                    address.split_once('/').map_or((address, false), |(host, _)| (host, true));
                match () {
                    () if !host.rsplit(']').next().is_some_and(|end| end.contains(':')) => {
                        "URL address does not have the form \"host:port\""
                    }
                    () if path => "URL must not contain a path",
                    () => continue,
                }
            }
            "unix" | "unixs" => continue,
            "" if url.starts_with(':') => {
                return fail(
                    FAILED,
                    format!("parse {}: missing protocol scheme", quote(url.as_bytes())),
                );
            }
            scheme if !scheme.is_empty() && !is_scheme(scheme) => {
                let why = "first path segment in URL cannot contain colon";
                return fail(FAILED, format!("parse {}: {why}", quote(url.as_bytes())));
            }
            _ => "URL scheme must be http, https, unix, or unixs",
        };
        return fail(FAILED, format!("{error}: {url}"));
    }
    Ok(urls)
}

pub async fn remove(mut call: Invocation) -> Outcome {
    call.expect_args(1, "member ID is not provided")?;
    let (client, printer, deadline) = call.connect().await?;
    let id = id(&call, &client, deadline).await?;
    let response: MemberRemoveResponse =
        client.call(method::MEMBER_REMOVE, MemberRemoveRequest { id }, deadline).await?;
    changed(
        printer,
        &response,
        (response.header.as_ref(), None, &response.members),
        &format!("Member {id:16x} removed from"),
    )
}

pub async fn update(mut call: Invocation) -> Outcome {
    call.expect_args(1, "member ID is not provided")?;
    let urls = call.flags.text("peer-urls");
    if urls.is_empty() {
        return fail(BAD_ARGS, "member peer urls not provided");
    }
    let (client, printer, deadline) = call.connect().await?;
    let id = id(&call, &client, deadline).await?;
    let request = MemberUpdateRequest { id, peer_ur_ls: peer_urls(&urls)? };
    let response: MemberUpdateResponse =
        client.call(method::MEMBER_UPDATE, request, deadline).await?;
    changed(
        printer,
        &response,
        (response.header.as_ref(), None, &response.members),
        &format!("Member {id:16x} updated in"),
    )
}

pub async fn promote(mut call: Invocation) -> Outcome {
    call.expect_args(1, "member ID is not provided")?;
    let (client, printer, deadline) = call.connect().await?;
    let id = id(&call, &client, deadline).await?;
    let response: MemberPromoteResponse =
        client.call(method::MEMBER_PROMOTE, MemberPromoteRequest { id }, deadline).await?;
    changed(
        printer,
        &response,
        (response.header.as_ref(), None, &response.members),
        &format!("Member {id:16x} promoted in"),
    )
}
