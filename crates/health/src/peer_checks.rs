//! Health checks from what the members know of each other: links that are down, members that run
//! without serving, and an election that waits for all voters.

use super::member::{Member, Role};
use super::recovery::Copies;
use super::report::{CheckContext, Finding, names};

/// Reports each pair of running members of which one cannot reach the other. The cluster serves
/// meanwhile, but the loss of a third member may end its quorum.
pub fn links(context: &CheckContext<'_>) -> Vec<Finding> {
    let members = &context.cluster.members;
    let running: Vec<&Member> =
        members.iter().filter(|it| it.is_running() && !it.is_canary).collect();
    let misses = |from: &Member, to: &Member| from.unreachable_peers.contains(&to.id);
    let mut found = Vec::new();
    for (at, one) in running.iter().enumerate() {
        for other in &running[at + 1..] {
            let (from, to) = if misses(one, other) { (one, other) } else { (other, one) };
            if !misses(from, to) {
                continue;
            }
            let risk = match [from, to].iter().all(|it| it.member_role().may_be_awaited()) {
                true => "The loss of another member may stop the cluster",
                false => "No write waits for a standby, but it may fall behind",
            };
            let text = format!(
                "Link down: {} cannot reach {} at {}, although both run. {risk}. Check DNS, the \
                 firewall and the peer certificates.",
                from.name,
                to.name,
                to.peer_urls.join(", ")
            );
            let next = vec![context.log_of(from)];
            found.push(Finding { name: "link_down", members: names(&[from, to]), text, next });
        }
    }
    found
}

/// Reports each running member whose peer port others cannot reach. It works through the
/// connections that it has dialed, so only a second such member, or a new one, would show the
/// fault.
pub fn ports(context: &CheckContext<'_>) -> Vec<Finding> {
    let running = || context.cluster.members.iter().filter(|member| member.is_running());
    let finding = |to: &Member| {
        let is_blocked = |from: &&Member| {
            from.unreachable_peer_ports.contains(&to.id) && !from.unreachable_peers.contains(&to.id)
        };
        let blocked: Vec<&Member> = running().filter(is_blocked).collect();
        let next = vec![context.log_of(blocked.first()?)];
        let text = format!(
            "Peer port unreachable: {} cannot connect to {} at {}. The members use the connections \
             that {1} has opened. Check DNS, the firewall and the peer certificates.",
            names(&blocked).join(", "),
            to.name,
            to.peer_urls.join(", ")
        );
        Some(Finding { name: "peer_port_unreachable", members: names(&[to]), text, next })
    };
    running().filter_map(finding).collect()
}

/// Reports the members that run, but give clients no response.
pub fn unready(context: &CheckContext<'_>) -> Vec<Finding> {
    let finding = |member: &Member| Finding {
        name: "member_unready",
        members: vec![member.name.clone()],
        text: format!(
            "Member {} runs, but {}.",
            member.name,
            member.error.as_deref().unwrap_or_default()
        ),
        next: vec![context.log_of(member)],
    };
    context.cluster.members.iter().filter(|it| it.role == Role::Unready).map(finding).collect()
}

/// Explains a missing leader, if the running voters are a quorum only with a new member.
pub fn waits_for_all_voters(context: &CheckContext<'_>) -> Option<Finding> {
    let members = &context.cluster.members;
    let waiting: Vec<&Member> = members.iter().filter(|member| member.needs_all_voters).collect();
    // A voter may respond to this command, and still be cut off from the others.
    let is_missing = |voter: &&Member| {
        let is_cut_off = waiting.iter().any(|member| member.unreachable_peers.contains(&voter.id));
        context.cluster.votes(voter) && (!voter.is_running() || is_cut_off)
    };
    let missing: Vec<&Member> = members.iter().filter(is_missing).collect();
    if missing.is_empty() || waiting.is_empty() {
        return None;
    }
    let advice = Copies::of(context.cluster).advice(context.connection);
    let text = format!(
        "No leader: the election waits for all voters, and {0} cannot be reached. The quorum needs \
         a new member, whose vote could lose writes that only {0} has. Start {0}, or repair its \
         links. {1}",
        names(&missing).join(", "),
        advice.text
    );
    Some(Finding {
        name: "waits_for_all_voters",
        members: names(&missing),
        text,
        next: advice.next,
    })
}
