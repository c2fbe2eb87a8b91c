//! Membership changes under faults: members are removed, added, promoted and replaced. A seat is an
//! index into the harness's member list; a new member may reuse it.

use crate::fault::kinds::shuffled;
use crate::fault::world::{World, disarm, with_timeout};
use rand::RngExt;
use rand::rngs::StdRng;
use rusd::pb::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
};
use rusd_testkit::{TEST_TIMEOUT, eventually};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A kind of change of the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A member is removed, possibly the leader. If only three voters are left, a
    /// member joins instead.
    Remove,
    /// A member joins as a voter.
    Add,
    /// A member joins as a learner.
    AddLearner,
    /// A learner becomes a voter, if it is ready.
    Promote,
    /// A member is killed, loses all its data, and is removed. Another one joins at its address.
    Replace,
}

/// The kinds to draw from, each as often as it should be drawn.
pub const KINDS: &[Kind] = &[
    Kind::Remove,
    Kind::Remove,
    Kind::Remove,
    Kind::Add,
    Kind::Add,
    Kind::AddLearner,
    Kind::Promote,
    Kind::Replace,
];

/// Slightly longer than etcd's request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const SHORT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const EXISTING: &str = "--initial-cluster-state=existing";

/// Changes the membership; `None` if that failed, or isn't known to have succeeded.
pub async fn change(kind: Kind, world: &mut World, random: &mut StdRng) -> Option<&'static str> {
    match kind {
        Kind::Remove => remove(world, random).await,
        Kind::Add => add(world, random, false).await,
        Kind::AddLearner => add(world, random, true).await,
        Kind::Promote => promote(world, random).await,
        Kind::Replace => replace(world, random).await,
    }
}

/// The member list, from any member that responds.
async fn list(world: &World) -> Option<Vec<Member>> {
    for member in world.members() {
        let (mut client, request) = (
            world.client(member, REQUEST_TIMEOUT).cluster,
            MemberListRequest { linearizable: true },
        );
        if let Some(response) =
            with_timeout(Duration::from_secs(2), client.member_list(request)).await
        {
            return Some(response.into_inner().members);
        }
    }
    None
}

/// The record of the member at this seat, found by its peer URL.
fn record<'a>(world: &World, members: &'a [Member], seat: usize) -> Option<&'a Member> {
    let url = world.cluster.members[seat].peer_url();
    members.iter().find(|member| member.peer_ur_ls.contains(&url))
}

async fn remove(world: &mut World, random: &mut StdRng) -> Option<&'static str> {
    let members = list(world).await?;
    let voters = members.iter().filter(|member| !member.is_learner).count();
    let seats = shuffled(world, random);
    let victim = seats[0];
    let it = record(world, &members, victim)?;
    if !it.is_learner && voters <= 3 {
        return add(world, random, false).await;
    }
    let (id, was_learner) = (it.id, it.is_learner);
    let leads = world.leader().await == Some(victim);
    let asked = seats[random.random_range(0..seats.len())];
    if !request_removal(world, asked, victim, id).await {
        return None;
    }
    world.joined.remove(&victim);
    world.leaving.insert(victim);
    Some(match (was_learner, leads) {
        (true, _) => "learner removed",
        (_, true) => "leader removed",
        _ => "member removed",
    })
}

/// Requests the removal of a member, and returns whether it is gone. [`resolve`] settles an unknown
/// outcome later.
async fn request_removal(world: &mut World, asked: usize, victim: usize, id: u64) -> bool {
    let answer = with_timeout(
        REQUEST_TIMEOUT,
        world.client(asked, REQUEST_TIMEOUT).cluster.member_remove(MemberRemoveRequest { id }),
    )
    .await;
    // Without a response the member may still have been removed.
    let gone = answer.is_some()
        || list(world).await.is_some_and(|members| members.iter().all(|member| member.id != id));
    if gone {
        world.unconfirmed_removals.remove(&victim);
    } else {
        world.unconfirmed_removals.insert(victim, id);
    }
    gone
}

async fn replace(world: &mut World, random: &mut StdRng) -> Option<&'static str> {
    let members = list(world).await?;
    let victim = *shuffled(world, random).first().filter(|_| world.len() >= 3)?;
    let it = record(world, &members, victim)?;
    let (id, is_learner) = (it.id, it.is_learner);
    let leads = world.leader().await == Some(victim);
    world.cluster.kill(victim);
    let asked = shuffled(world, random).into_iter().find(|seat| *seat != victim)?;
    if !request_removal(world, asked, victim, id).await {
        return None;
    }
    world.joined.remove(&victim);
    add_at(world, random, victim, is_learner).await?;
    Some(if leads { "leader replaced" } else { "member replaced" })
}

/// After healing, determines which changes of unknown outcome took effect. It writes first as a
/// barrier: the log is ordered, so after the write no earlier change is still in flight.
pub async fn resolve(world: &mut World) {
    while let Some((seat, id)) = world.unconfirmed_removals.pop_first() {
        write(world).await;
        let members = eventually("the list of members", || list(world)).await;
        if members.iter().all(|member| member.id != id) && world.joined.remove(&seat) {
            world.leaving.insert(seat);
        }
    }
    if !world.late.is_empty() {
        write(world).await;
        let members = eventually("the list of members", || list(world)).await;
        for seat in std::mem::take(&mut world.late) {
            if record(world, &members, seat).is_some() {
                start(world, seat, &members);
            }
        }
    }
}

/// Writes through any member that accepts it. Learners and removed members don't, and no member
/// does while a NOSPACE alarm is active.
async fn write(world: &World) {
    eventually("a write through any member", || async {
        for member in world.members() {
            let client = world.client(member, SHORT);
            match tokio::time::timeout(SHORT, client.put("other/alive", "yes")).await {
                Ok(Ok(_)) => return Some(()),
                Ok(Err(error)) if error.code() == tonic::Code::ResourceExhausted => {
                    disarm(&client).await
                }
                _ => {}
            }
        }
        None
    })
    .await;
}

async fn add(world: &mut World, random: &mut StdRng, is_learner: bool) -> Option<&'static str> {
    let free = |seat: &usize| !world.joined.contains(seat) && !world.leaving.contains(seat);
    let seat = (0..world.cluster.len()).find(free)?;
    add_at(world, random, seat, is_learner).await?;
    Some(if is_learner { "learner added" } else { "member added" })
}

async fn add_at(
    world: &mut World,
    random: &mut StdRng,
    seat: usize,
    is_learner: bool,
) -> Option<()> {
    let url = world.cluster.members[seat].peer_url();
    let asked = shuffled(world, random)[0];
    let request = MemberAddRequest { peer_ur_ls: vec![url], is_learner };
    let _ = with_timeout(
        REQUEST_TIMEOUT,
        world.client(asked, REQUEST_TIMEOUT).cluster.member_add(request),
    )
    .await;
    // Whatever the response, the member list shows whether the member was added, either now or in
    // [`resolve`].
    world.late.insert(seat);
    let members = list(world).await?;
    record(world, &members, seat)?;
    start(world, seat, &members);
    Some(())
}

/// Starts a new member with the flags that `etcdctl member add` would print.
fn start(world: &mut World, seat: usize, members: &[Member]) {
    let own = world.cluster.members[seat].peer_url();
    let name = world.cluster.members[seat].name.clone();
    let named = |member: &Member, url: &String| {
        if *url == own { format!("{name}={url}") } else { format!("{}={url}", member.name) }
    };
    let cluster: Vec<String> = members
        .iter()
        .flat_map(|member| member.peer_ur_ls.iter().map(|url| named(member, url)))
        .collect();
    world.cluster.initial_cluster = cluster.join(",");
    world.given.insert(seat, urls(members));
    let flags = &mut world.cluster.members[seat].flags;
    if !flags.iter().any(|flag| flag == EXISTING) {
        flags.push(EXISTING.into());
    }
    let _ = std::fs::remove_dir_all(&world.cluster.members[seat].data_dir);
    world.cluster.start(seat);
    world.joined.insert(seat);
    world.late.remove(&seat);
}

fn urls(members: &[Member]) -> BTreeSet<String> {
    members.iter().flat_map(|member| member.peer_ur_ls.clone()).collect()
}

/// Whether a member was rejected because the membership has changed since it got its initial member
/// list. etcd rejects it, too.
pub async fn has_stale_member_list(world: &World, seat: usize) -> bool {
    let turned_away = world.cluster.log(seat).contains("member count is unequal");
    let Some(given) = world.given.get(&seat).filter(|_| turned_away) else { return false };
    list(world).await.is_some_and(|members| *given != urls(&members))
}

/// Starts such a member with the current list of members, once everything is healed.
pub async fn start_again(world: &mut World, seat: usize) {
    let members = eventually("the list of members", || list(world)).await;
    if record(world, &members, seat).is_some() {
        start(world, seat, &members);
    }
}

async fn promote(world: &mut World, random: &mut StdRng) -> Option<&'static str> {
    let members = list(world).await?;
    let id = members.iter().find(|member| member.is_learner)?.id;
    let asked = shuffled(world, random)[0];
    with_timeout(
        REQUEST_TIMEOUT,
        world.client(asked, REQUEST_TIMEOUT).cluster.member_promote(MemberPromoteRequest { id }),
    )
    .await?;
    Some("learner promoted")
}

/// Waits until the removed members have exited, which they must do once a peer can notify them.
/// This frees their seats.
pub async fn wait_removed_exit(world: &mut World) -> Vec<String> {
    let mut violations = Vec::new();
    for seat in std::mem::take(&mut world.leaving) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        // A member that was down when it was removed learns of it after its next start.
        if world.cluster.members[seat].process.is_none() {
            world.cluster.start(seat);
        }
        while world.cluster.members[seat].process().exit_status().is_none() {
            if Instant::now() > deadline {
                violations.push(format!("member {seat} was removed but is still running"));
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        world.cluster.kill(seat);
    }
    violations
}

/// Makes every learner a voter, so that all members can be read at the end.
pub async fn settle(world: &mut World) -> Vec<String> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let members = list(world).await;
        let learner = members
            .as_ref()
            .map(|members| members.iter().find(|member| member.is_learner).cloned());
        let id = match learner {
            Some(None) => return Vec::new(),
            Some(Some(learner)) => learner.id,
            None => 0,
        };
        for asked in world.members() {
            if id != 0
                && world
                    .client(asked, REQUEST_TIMEOUT)
                    .cluster
                    .member_promote(MemberPromoteRequest { id })
                    .await
                    .is_ok()
            {
                break;
            }
        }
        if Instant::now() > deadline {
            return vec![format!(
                "a learner can't be promoted within {TEST_TIMEOUT:?}: {members:?}"
            )];
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
