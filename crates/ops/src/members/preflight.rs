//! Preflight checks for adding or replacing a member. They are pure functions of the observed
//! cluster state.
//!
//! Removing a dead voter or a learner never loses quorum. The real risks in an incident are
//! different: the member is not dead, several are down, or quorum is already lost. Each error names
//! the remedy.

use super::change::{are_same, overlap};
use super::{MemberSpec, member_spec};
use crate::status::{Cluster, ConnectionArgs, Member, Role};
use rusd_gocompat::shell_quote;

/// The members add no more than this.
const STANDBYS_MAX: usize = 3;

/// The input of the checks.
pub(super) struct Preflight<'a> {
    pub cluster: &'a Cluster,
    /// Connection flags for suggested commands.
    pub connection: &'a ConnectionArgs,
}

impl Preflight<'_> {
    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.cluster.members.iter().filter(|member| member.is_voter)
    }

    /// Whether all reachable members are rusd, which promotes a pending voter automatically.
    pub fn is_all_rusd(&self) -> bool {
        let mut reachable =
            self.cluster.members.iter().filter(|member| member.is_reachable()).peekable();
        reachable.peek().is_some() && reachable.all(|member| member.program == Some("rusd"))
    }

    /// Resolves `target` to a member that may be replaced, or explains why it may not.
    pub fn check_replace(&self, target: &str, down: &[String]) -> Result<MemberSpec, String> {
        self.check_quorum()?;
        let members = &self.cluster.members;
        let is_target = |member: &&Member| {
            member.name == target
                || member.id.eq_ignore_ascii_case(target)
                || member.peer_urls.iter().any(|url| url == target)
        };
        let member = match members.iter().filter(is_target).collect::<Vec<_>>()[..] {
            [member] => member,
            [] => {
                let names: Vec<&str> = members.iter().map(|member| &member.name[..]).collect();
                let add = self.connection.rusd("add NAME --peer-urls=URL").command;
                return Err(format!(
                    "member {target:?} not found; the members are {}. If it was already \
                     removed, add it again: `{add}`",
                    names.join(", ")
                ));
            }
            [..] => {
                return Err(format!(
                    "ambiguous member name {target:?}; use the ID from `rusd ctl member list`"
                ));
            }
        };
        if member.role == Role::Unstarted {
            return Err(format!(
                "{} was added but never started; just start it with an empty data dir",
                member.name
            ));
        }
        if member.is_reachable() {
            return Err(format!(
                "{} is still running{}. Stop it before replacing it",
                member.name,
                member
                    .endpoint
                    .as_ref()
                    .map(|endpoint| format!(" at {endpoint}"))
                    .unwrap_or_default()
            ));
        }
        if member.is_standby {
            // A switch may leave more standbys than can be added.
            if self.cluster.members.iter().filter(|it| it.is_standby).count() > STANDBYS_MAX {
                return Err("the cluster has three standbys besides this one, so no replacement \
                    could be added. To remove it, use `etcdctl member remove`"
                    .into());
            }
            return Ok(member_spec(member));
        }
        self.check_others_up(member, down)?;
        let voters = self.voters().count() - usize::from(member.is_voter);
        self.check_quorum_after_add(voters, &member.name)?;
        self.check_learner_slot(Some(member))?;
        Ok(member_spec(member))
    }

    /// Returns the member if it has already been added. The error explains why it cannot be.
    pub fn check_add(&self, wanted: &MemberSpec) -> Result<Option<MemberSpec>, String> {
        self.check_quorum()?;
        let is_same = |member: &&Member| {
            are_same(&member.peer_urls, &wanted.peer_urls)
                && (member.role == Role::Unstarted || member.name == wanted.name)
        };
        if let Some(existing) = self.cluster.members.iter().find(is_same) {
            if wanted.is_standby && !existing.is_standby {
                return Err(format!("{} is a member already, and no standby", existing.name));
            }
            return Ok(Some(member_spec(existing)));
        }
        if let Some(existing) =
            self.cluster.members.iter().find(|member| member.name == wanted.name)
        {
            let replace =
                self.connection.rusd(&format!("replace {}", shell_quote(&wanted.name))).command;
            return Err(format!(
                "member {} already exists at {}. Choose another name, or if that member is \
                 dead: `{replace}`",
                existing.name,
                existing.peer_urls.join(",")
            ));
        }
        self.check_urls_unused(&wanted.peer_urls, None)?;
        if wanted.is_standby {
            return Ok(None);
        }
        self.check_quorum_after_add(self.voters().count(), &wanted.name)?;
        self.check_learner_slot(None)?;
        Ok(None)
    }

    /// Checks that no member except `leaving` uses these URLs. The cluster checks this too, but
    /// only after the old member has been removed.
    pub fn check_urls_unused(
        &self,
        peer_urls: &[String],
        leaving: Option<&MemberSpec>,
    ) -> Result<(), String> {
        let leaving = leaving.map(|leaving| format!("{:x}", leaving.id));
        let mut staying =
            self.cluster.members.iter().filter(|member| leaving.as_ref() != Some(&member.id));
        match staying.find(|member| overlap(&member.peer_urls, peer_urls)) {
            None => Ok(()),
            Some(existing) => Err(format!(
                "peer URL conflict: {} already uses {}; give the new member different URLs",
                existing.name,
                existing.peer_urls.join(",")
            )),
        }
    }

    /// Returns the members connected to `former`. Only their metrics show this, and with
    /// `--listen-client-http-urls` the client port serves none. If no member does, the operator
    /// must confirm with `is_down`.
    pub fn connected_with(
        &self,
        former: &MemberSpec,
        is_down: bool,
    ) -> Result<Vec<String>, String> {
        let reachable: Vec<&Member> =
            self.cluster.members.iter().filter(|member| member.is_reachable()).collect();
        if !is_down && reachable.iter().all(|member| member.program.is_none()) {
            return Err(format!(
                "cannot verify that {0} is down: it is unreachable from here, but no other \
                 member serves /metrics at its client URL to show whether {0} is connected. If \
                 you know that it is down, repeat the command with --is-down",
                former.name
            ));
        }
        let id = format!("{:x}", former.id);
        Ok(reachable
            .iter()
            .filter(|member| member.connected.contains(&id))
            .map(|member| member.name.clone())
            .collect())
    }

    /// Whether enough voters are reachable to elect a leader.
    pub fn may_elect(&self) -> bool {
        self.cluster.is_listed
            && self.voters().filter(|member| member.is_reachable()).count()
                > self.voters().count() / 2
    }

    pub fn check_quorum(&self) -> Result<(), String> {
        let status = self.connection.rusd("status").command;
        // The change could reach either cluster.
        if let Some(foreign) = self.cluster.foreign.first() {
            return Err(format!(
                "the endpoints belong to different clusters: {} {}; run `{status}` for details",
                foreign.endpoint, foreign.why
            ));
        }
        if !self.cluster.is_listed {
            return Err(format!(
                "no endpoint returned the member list; run `{status}` for details"
            ));
        }
        if self.cluster.has_quorum {
            return Ok(());
        }
        if self.may_elect() {
            return Err(format!(
                "members are reachable but cannot reach consensus, so membership cannot change; \
                 run `{status}` for details"
            ));
        }
        let (up, all) =
            (self.voters().filter(|member| member.is_reachable()).count(), self.voters().count());
        Err(format!(
            "quorum lost: {up} of {all} voters reachable, {} needed, so membership cannot \
             change. Start the members that are down; `{status}` lists them. Only if they are \
             permanently lost, start one survivor with --force-new-cluster, once",
            all / 2 + 1
        ))
    }

    /// Members are replaced one at a time. Others that are down may only need a restart.
    fn check_others_up(&self, dead: &Member, down: &[String]) -> Result<(), String> {
        let others = self.cluster.members.iter().filter(|member| {
            member.role == Role::Down && member.id != dead.id && !member.is_standby
        });
        let others: Vec<&str> = others
            .map(|member| &member.name[..])
            .filter(|name| !down.iter().any(|known| known == name))
            .collect();
        if others.is_empty() {
            return Ok(());
        }
        let (names, dead) = (others.join(" and "), &dead.name);
        let are = if others.len() == 1 { "is" } else { "are" };
        let replace = self
            .connection
            .rusd(&format!(
                "replace {} --also-down={}",
                shell_quote(dead),
                shell_quote(others.join(","))
            ))
            .command;
        Err(format!(
            "{names} {are} also down, so the cause may be the network or power rather than \
             {dead}. Start {names} first; if that is impossible: `{replace}`"
        ))
    }

    /// Checks that a cluster with this many voters keeps quorum with one more. The members check
    /// this too, but only after the dead one has been removed.
    fn check_quorum_after_add(&self, voters: usize, name: &str) -> Result<(), String> {
        let up = self.voters().filter(|member| member.is_reachable()).count();
        let needed = if voters == 1 { 1 } else { voters.div_ceil(2) + 1 };
        if up >= needed {
            return Ok(());
        }
        let down: Vec<&str> = self
            .voters()
            .filter(|member| !member.is_reachable())
            .map(|member| &member.name[..])
            .collect();
        let down = down.join(" and ");
        Err(format!(
            "not enough voters to add {name}: {up} reachable, {needed} needed. Start or replace \
             {down} first"
        ))
    }

    /// etcd allows one learner at a time, and a new member starts as one there.
    fn check_learner_slot(&self, leaving: Option<&Member>) -> Result<(), String> {
        let mut learners = self.cluster.members.iter().filter(|it| !it.is_voter && !it.is_standby);
        let other = learners.find(|member| leaving.is_none_or(|leaving| leaving.id != member.id));
        match other.filter(|_| !self.is_all_rusd()) {
            None => Ok(()),
            Some(learner) => {
                let promote =
                    self.connection.ctl(&format!("member promote {}", learner.id)).command;
                Err(format!(
                    "too many learners: {} is one, and only one is allowed. Promote it first: \
                     `{promote}`",
                    learner.name
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

    fn member(name: &str, role: Role) -> Member {
        Member {
            name: name.into(),
            id: format!("{name}1"),
            role,
            is_voter: role != Role::Learner,
            peer_urls: vec![format!("http://{name}:2380")],
            endpoint: Some(format!("http://{name}:2379")),
            program: (role != Role::Down).then_some("rusd"),
            ..Member::default()
        }
    }

    /// A cluster of `count` members, of which those in `down` are unreachable.
    fn cluster(count: usize, down: &[&str]) -> Cluster {
        let role = |name: &str| if down.contains(&name) { Role::Down } else { Role::Follower };
        let members: Vec<Member> =
            NAMES[..count].iter().map(|name| member(name, role(name))).collect();
        Cluster {
            has_quorum: (count - down.len()) > count / 2,
            is_listed: true,
            members,
            ..Cluster::default()
        }
    }

    fn check_replace(cluster: &Cluster, target: &str, down: &[&str]) -> Result<String, String> {
        let connection = ConnectionArgs {
            endpoints: " --endpoints=http://a:2379".into(),
            ..ConnectionArgs::default()
        };
        let down: Vec<String> = down.iter().map(ToString::to_string).collect();
        Preflight { cluster, connection: &connection }
            .check_replace(target, &down)
            .map(|seat| seat.name)
    }

    fn check_add(cluster: &Cluster, name: &str, url: &str) -> Result<Option<u64>, String> {
        let wanted =
            MemberSpec { name: name.into(), peer_urls: vec![url.into()], ..MemberSpec::default() };
        Preflight { cluster, connection: &ConnectionArgs::default() }
            .check_add(&wanted)
            .map(|existing| existing.map(|existing| existing.id))
    }

    #[test]
    fn dead_member_is_found_by_name_id_or_url() {
        for target in ["c", "c1", "C1", "http://c:2380"] {
            assert_eq!(check_replace(&cluster(3, &["c"]), target, &[]), Ok("c".into()), "{target}");
        }
    }

    #[test]
    fn each_error_names_a_remedy() {
        let refused = |cluster: &Cluster, target: &str| {
            check_replace(cluster, target, &[]).expect_err("it is refused")
        };
        for (cluster, target, part) in [
            (cluster(3, &[]), "c", "c is still running at http://c:2379. Stop it before"),
            (cluster(3, &["b", "c"]), "c", "1 of 3 voters reachable, 2 needed"),
            (
                cluster(3, &["c"]),
                "x",
                "the members are a, b, c. If it was already removed, add it again: `rusd add NAME",
            ),
            (
                cluster(5, &["c", "d"]),
                "c",
                "`rusd replace c --also-down=d --endpoints=http://a:2379`",
            ),
            (
                Cluster { is_listed: false, ..cluster(3, &["c"]) },
                "c",
                "no endpoint returned the member list",
            ),
        ] {
            let message = refused(&cluster, target);
            assert!(message.contains(part), "{message}");
        }
        assert_eq!(check_replace(&cluster(5, &["c", "d"]), "c", &["d"]), Ok("c".into()));
    }

    #[test]
    fn peer_urls_in_use_are_rejected() {
        let cluster = cluster(3, &["c"]);
        let preflight = Preflight { cluster: &cluster, connection: &ConnectionArgs::default() };
        let former = preflight.check_replace("c", &[]).expect("it is dead");
        let urls = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        for taken in ["http://b:2380", "http://new:2380,http://b:2380/"] {
            let message =
                preflight.check_urls_unused(&urls(taken), Some(&former)).expect_err("b has it");
            assert!(message.contains("b already uses http://b:2380"), "{message}");
        }
        assert_eq!(
            preflight.check_urls_unused(&urls("http://c:2380,http://new:2380"), Some(&former)),
            Ok(())
        );
        assert!(
            check_add(&cluster, "d", "http://c:2380/")
                .is_err_and(|message| message.contains("c already uses http://c:2380"))
        );
    }

    #[test]
    fn is_down_flag_is_required_without_metrics() {
        let mut cluster = cluster(3, &["c"]);
        cluster.members[0].connected.push("c1".into());
        let former = member_spec(&cluster.members[2]);
        let connected = |cluster: &Cluster, is_down| {
            Preflight { cluster, connection: &ConnectionArgs::default() }
                .connected_with(&former, is_down)
        };
        // A connected member is alive, even with `--is-down`.
        assert_eq!(connected(&cluster, true), Ok(vec!["a".to_owned()]));
        cluster.members[0].connected.clear();
        assert_eq!(connected(&cluster, false), Ok(Vec::new()));
        cluster.members.iter_mut().for_each(|member| member.program = None);
        assert!(connected(&cluster, false).is_err_and(|message| message.contains("--is-down")));
        assert_eq!(connected(&cluster, true), Ok(Vec::new()));
    }

    /// Removing a learner frees no voter seat, so its successor would be the fourth voter with only
    /// two up.
    #[test]
    fn member_is_not_removed_if_it_cannot_be_added_again() {
        let mut cluster = cluster(4, &["c", "d"]);
        cluster.members[3].is_voter = false;
        cluster.has_quorum = true;
        let message = check_replace(&cluster, "d", &["c"]).expect_err("it is refused");
        assert!(message.contains("2 reachable, 3 needed. Start or replace c first"), "{message}");
        assert_eq!(check_replace(&cluster, "c", &["d"]), Ok("c".into()));
    }

    #[test]
    fn an_etcd_takes_one_learner_at_a_time() {
        let mut cluster = cluster(3, &["c"]);
        cluster.members.push(member("d", Role::Learner));
        assert_eq!(check_replace(&cluster, "c", &[]), Ok("c".into()));
        cluster.members.iter_mut().for_each(|member| member.program = Some("etcd"));
        assert!(
            check_replace(&cluster, "c", &[])
                .is_err_and(|message| message.contains("member promote d1"))
        );
    }

    #[test]
    fn add_is_idempotent() {
        let mut cluster = cluster(3, &[]);
        assert_eq!(check_add(&cluster, "d", "http://d:2380"), Ok(None));
        assert!(
            check_add(&cluster, "d", "http://c:2380")
                .is_err_and(|message| message.contains("c already uses http://c:2380"))
        );
        assert!(
            check_add(&cluster, "c", "http://d:2380")
                .is_err_and(|message| message.contains("`rusd replace c`"))
        );
        cluster.members.push(member("d", Role::Unstarted));
        assert_eq!(check_add(&cluster, "new", "http://d:2380"), Ok(Some(0xd1)));
    }
}
