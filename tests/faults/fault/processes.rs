//! Process faults: kill, pause and restart.

use crate::fault::kinds::{shuffled, victim};
use crate::fault::world::{World, with_timeout};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

/// A kind of fault of processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `kill -9`.
    Kill,
    /// `kill -9`, repeated several times while the process starts again.
    KillWhileStarting,
    /// `kill -9` of more than half of the members.
    KillMajority,
    /// `kill -9` of all members at once.
    KillAll,
    /// SIGSTOP and later SIGCONT, after a time that is long enough for a leader to be replaced.
    Stop,
    /// SIGSTOP of all members at once, so that time passes without any of them.
    StopAll,
    /// Brief, repeated SIGSTOP of all followers. The leader loses its quorum, but stays leader in
    /// the same term.
    PauseFollowers,
    /// SIGTERM.
    Terminate,
    /// Leader transfer to another member.
    MoveLeader,
}

/// The kinds to draw from, each as often as it should be drawn.
pub const KINDS: &[Kind] = &[
    Kind::Kill,
    Kind::Kill,
    Kind::Kill,
    Kind::KillWhileStarting,
    Kind::KillMajority,
    Kind::KillAll,
    Kind::Stop,
    Kind::Stop,
    Kind::Stop,
    Kind::StopAll,
    Kind::PauseFollowers,
    Kind::PauseFollowers,
    Kind::Terminate,
    Kind::MoveLeader,
];

const SHORT: Duration = Duration::from_secs(2);
/// The election timeout is 500 ms. A leader trusts its quorum for three quarters of it, and no
/// member campaigns before it expires, so this lies in between.
const FOLLOWER_PAUSE: Duration = Duration::from_millis(450);

/// An active fault.
pub struct Fault {
    /// The name under which it is counted.
    pub name: &'static str,
    stopped: Vec<usize>,
}

/// Injects a fault.
pub async fn begin(kind: Kind, world: &mut World, random: &mut StdRng) -> Option<Fault> {
    let (one, is_leader) = victim(world, random).await;
    let mut stopped = Vec::new();
    let name = match kind {
        Kind::Kill => {
            world.cluster.kill(one);
            if is_leader { "kill -9 of the leader" } else { "kill -9" }
        }
        Kind::KillWhileStarting => {
            for _ in 0..random.random_range(2..5) {
                world.cluster.kill(one);
                world.cluster.start(one);
                tokio::time::sleep(Duration::from_millis(random.random_range(0..400))).await;
            }
            world.cluster.kill(one);
            "kill -9 while starting"
        }
        Kind::KillMajority => {
            let victims = shuffled(world, random);
            victims[..world.len() / 2 + 1].iter().for_each(|member| world.cluster.kill(*member));
            "kill -9 of a majority"
        }
        Kind::KillAll => {
            world.members().into_iter().for_each(|member| world.cluster.kill(member));
            "kill -9 of all"
        }
        Kind::Stop => {
            world.cluster.stop(one);
            stopped.push(one);
            if is_leader { "SIGSTOP of the leader" } else { "SIGSTOP" }
        }
        Kind::StopAll => {
            stopped = shuffled(world, random);
            stopped.iter().for_each(|member| world.cluster.stop(*member));
            "SIGSTOP of all"
        }
        Kind::PauseFollowers => {
            let leader = world.leader().await?;
            for _ in 0..5 {
                pause_followers(world, leader, FOLLOWER_PAUSE).await;
                tokio::time::sleep(Duration::from_millis(random.random_range(0..700))).await;
            }
            "followers paused briefly"
        }
        Kind::Terminate => {
            world.cluster.members[one].process.as_ref()?;
            // Another fault may have paused the process or stalled its disk, which would keep it
            // from exiting.
            world.cluster.resume(one);
            if let Some(shim) = world.shims.get(one) {
                shim.resume();
            }
            world.cluster.terminate(one).await;
            if is_leader { "SIGTERM of the leader" } else { "SIGTERM" }
        }
        Kind::MoveLeader => {
            let leader = world.leader().await?;
            let to = shuffled(world, random).into_iter().find(|member| *member != leader)?;
            let target_id =
                with_timeout(SHORT, world.client(to, SHORT).status()).await?.header?.member_id;
            let request = rusd::pb::etcdserverpb::MoveLeaderRequest { target_id };
            with_timeout(SHORT, world.client(leader, SHORT).maintenance.move_leader(request))
                .await?;
            "leader moved"
        }
    };
    Some(Fault { name, stopped })
}

/// Stops all members but the leader for a moment.
pub async fn pause_followers(world: &mut World, leader: usize, time: Duration) {
    let others: Vec<usize> =
        world.members().into_iter().filter(|member| *member != leader).collect();
    others.iter().for_each(|member| world.cluster.stop(*member));
    tokio::time::sleep(time).await;
    others.iter().for_each(|member| world.cluster.resume(*member));
}

/// Resumes the paused members. The caller restarts the killed ones, together with all others that
/// are down.
pub fn end(fault: Fault, world: &mut World) {
    fault.stopped.iter().for_each(|member| world.cluster.resume(*member));
}
