//! Preflight checks for adding or replacing a member. They are pure functions of the observed
//! cluster state.
//!
//! Removing a dead voter or a learner never loses quorum. The real risks in an incident are
//! different: the member is not dead, several are down, or quorum is already lost. Each error names
//! the remedy.

use super::change::are_same;
use super::{MemberSpec, member_spec, typed};
use crate::status::{Cluster, ConnectionArgs, Member, MemberRole, Role, why_unlisted};
use rusd_gocompat::shell_quote;
use rusd_health::{CheckContext, Quorum, names};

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
        self.cluster.listed_voters().into_iter()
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
            has_name(member, target) || member.peer_urls.iter().any(|url| url == target)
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
        self.check_stopped(member)?;
        if let Some(unknown) = down.iter().find(|name| members.iter().all(|it| !has_name(it, name)))
        {
            return Err(format!("--also-down: there is no member {unknown:?}"));
        }
        match member.member_role() {
            MemberRole::Standby => self.check_standby_slot(Some(member))?,
            role @ (MemberRole::Voter
            | MemberRole::PendingVoter
            | MemberRole::Learner
            | MemberRole::Canary) => {
                self.check_others_up(member, down)?;
                let voters = self.voters().count() - usize::from(role.is_listed_as_voter());
                self.check_quorum_after_add(voters, &member.name)?;
                self.check_learner_slot(Some(member))?;
            }
        }
        Ok(member_spec(member))
    }

    /// Checks that a member serves no clients, in this incarnation or in another.
    fn check_stopped(&self, member: &Member) -> Result<(), String> {
        let outside = self.cluster.outsiders.iter().filter(|it| it.id == member.id);
        let Some(running) = std::iter::once(member).chain(outside).find(|it| it.is_reachable())
        else {
            return Ok(());
        };
        let at = running.endpoint.as_ref().map(|url| format!(" at {url}")).unwrap_or_default();
        Err(format!("{} is still running{at}. Stop it before replacing it", member.name))
    }

    /// Returns the member if it has already been added. The error explains why it cannot be.
    pub fn check_add(&self, wanted: &MemberSpec) -> Result<Option<MemberSpec>, String> {
        self.check_quorum()?;
        self.check_add_without(wanted, None)
    }

    /// Like [`Self::check_add`], as if `leaving` were removed.
    fn check_add_without(
        &self,
        wanted: &MemberSpec,
        leaving: Option<&Member>,
    ) -> Result<Option<MemberSpec>, String> {
        let staying = self.staying(leaving.map(|it| member_spec(it).id));
        let is_same = |member: &&&Member| {
            are_same(&member.peer_urls, &wanted.peer_urls)
                && (member.name == wanted.name || is_unjoined(member))
        };
        if let Some(existing) = staying.iter().find(is_same) {
            use MemberRole::{Canary, Learner, PendingVoter, Standby, Voter};
            let (name, role) = (&existing.name, existing.member_role());
            return match (role, wanted.role) {
                // On etcd, a new voter begins as a learner.
                (Voter | PendingVoter | Learner, Voter | PendingVoter)
                | (Learner | Canary, Learner | Canary)
                | (Standby, Standby) => Ok(Some(member_spec(existing))),
                (Standby, Voter | PendingVoter | Learner | Canary) => {
                    Err(format!("{name} is a standby; `rusd switch` makes it a voter"))
                }
                (Voter | PendingVoter | Learner | Canary, _) => Err(format!(
                    "{name} is a member already, and no {} but a {}",
                    wanted.role.name(),
                    role.name()
                )),
            };
        }
        if let Some(existing) = staying.iter().find(|member| has_name(member, &wanted.name)) {
            let replace =
                self.connection.rusd(&format!("replace {}", shell_quote(&wanted.name))).command;
            return Err(format!(
                "member {} already exists at {}. Choose another name, or if that member is \
                 dead: `{replace}`",
                existing.name,
                existing.peer_urls.join(",")
            ));
        }
        typed::check_unused(&wanted.peer_urls, &staying)?;
        match wanted.role {
            MemberRole::Standby => self.check_standby_slot(leaving)?,
            MemberRole::Voter
            | MemberRole::PendingVoter
            | MemberRole::Learner
            | MemberRole::Canary => {
                self.check_quorum_after_add(self.voters().count(), &wanted.name)?;
                self.check_learner_slot(None)?;
            }
        }
        Ok(None)
    }

    /// Checks that a stopped member of cluster `cluster_id` can come back as the standby `wanted`,
    /// whose ID is its old one. Returns whether it must be removed, and whether it must be added.
    pub fn check_rejoin(
        &self,
        wanted: &MemberSpec,
        cluster_id: u64,
    ) -> Result<(bool, bool), String> {
        self.check_quorum()?;
        let at =
            Vec::from_iter(self.endpoints().filter_map(|it| it.endpoint.as_deref())).join(", ");
        if self.cluster.id != Some(cluster_id) {
            return Err(format!("the endpoints belong to another cluster: {at}"));
        }
        let former = self.cluster.members.iter().find(|it| member_spec(it).id == wanted.id);
        if let Some(former) = former {
            if former.member_role() != MemberRole::Standby {
                let argument = shell_quote(self.cluster.argument(former));
                return Err(format!(
                    "the cluster at {at} still lists this member as a {}; --endpoints must name \
                     the promoted site. If that is the cluster to keep, use `{}`",
                    former.member_role().name(),
                    self.connection.rusd(&format!("replace {argument}")).command
                ));
            }
            self.check_stopped(former)?;
        }
        let existing = self.check_add_without(wanted, former)?;
        if let Some(joined) = existing.as_ref().filter(|it| !self.is_unjoined(it.id)) {
            return Err(format!("{} has rejoined already, from another data dir", joined.name));
        }
        Ok((former.is_some(), existing.is_none()))
    }

    fn is_unjoined(&self, id: u64) -> bool {
        self.cluster.members.iter().any(|it| member_spec(it).id == id && is_unjoined(it))
    }

    /// The members that respond at the operator's endpoints.
    fn endpoints(&self) -> impl Iterator<Item = &Member> {
        self.cluster.members.iter().filter(|it| it.is_endpoint && it.is_running())
    }

    /// All members but one.
    pub fn staying(&self, leaving: Option<u64>) -> Vec<&Member> {
        self.cluster.members.iter().filter(|it| Some(member_spec(it).id) != leaving).collect()
    }

    /// A switch may leave more standbys than can be added.
    fn check_standby_slot(&self, leaving: Option<&Member>) -> Result<(), String> {
        let mut others = self.staying(leaving.map(|it| member_spec(it).id));
        others.retain(|member| member.member_role() == MemberRole::Standby);
        if others.len() < STANDBYS_MAX {
            return Ok(());
        }
        Err(format!(
            "the cluster has three standbys or more besides this one, so no other can be added: \
             {}. To remove one, use `etcdctl member remove`",
            names(&others).join(", ")
        ))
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

    /// Whether enough voters run to elect a leader.
    pub fn may_elect(&self) -> bool {
        let Quorum { running, needed, .. } = self.cluster.quorum();
        self.cluster.is_listed && running >= needed
    }

    /// What `rusd status` says about the missing quorum, with its steps.
    pub fn diagnosis(&self) -> Option<String> {
        let context =
            CheckContext { cluster: self.cluster, connection: self.connection, now_secs: 0 };
        context.quorum_loss().first().map(|finding| finding.with_steps())
    }

    /// Checks that the endpoints mean one cluster, and that its member list is known.
    pub fn check_endpoints(&self) -> Result<(), String> {
        let status = self.connection.rusd("status").command;
        // The change could be meant for either cluster.
        if let Some(foreign) = self.cluster.foreign.first() {
            return Err(format!(
                "the endpoints belong to different clusters: {} {}. Name only those of one with \
                 --endpoints; `{status}` has the details",
                foreign.endpoint, foreign.why
            ));
        }
        if self.cluster.is_listed {
            return Ok(());
        }
        Err(format!("{}; run `{status}` for details", why_unlisted(self.cluster)))
    }

    /// Checks that the endpoints belong to one cluster, which can change its membership.
    pub fn check_quorum(&self) -> Result<(), String> {
        self.check_endpoints()?;
        if !self.cluster.has_quorum {
            let status =
                || format!("Run `{}` for details.", self.connection.rusd("status").command);
            let why = self.diagnosis().unwrap_or_else(status);
            return Err(format!("membership cannot change without a quorum. {why}"));
        }
        match self.cluster.outsiders.iter().find(|it| it.is_endpoint) {
            Some(left) if self.endpoints().next().is_none() => {
                let serving = Vec::from_iter(self.voters().filter(|it| it.is_reachable()));
                Err(format!(
                    "{} at {} has left its voters, which still serve. See `{}`",
                    left.name,
                    left.endpoint.as_deref().unwrap_or_default(),
                    self.connection.rusd_at(&serving, "status").command
                ))
            }
            _ => Ok(()),
        }
    }

    /// Members are replaced one at a time. Others that are down may only need a restart.
    fn check_others_up(&self, dead: &Member, down: &[String]) -> Result<(), String> {
        let others = self.cluster.members.iter().filter(|member| {
            !member.is_reachable()
                && member.role != Role::Unstarted
                && member.id != dead.id
                && member.member_role().may_be_awaited()
                && !down.iter().any(|known| has_name(member, known))
        });
        let others: Vec<&str> = others.map(|member| &member.name[..]).collect();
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
                shell_quote(
                    down.iter()
                        .map(String::as_str)
                        .chain(others.clone())
                        .collect::<Vec<_>>()
                        .join(",")
                )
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
        let mut learners = self.cluster.members.iter().filter(|it| match it.member_role() {
            MemberRole::Learner | MemberRole::Canary => true,
            MemberRole::Voter | MemberRole::PendingVoter | MemberRole::Standby => false,
        });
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

/// Whether a word on the command line is this member's name or ID.
pub(super) fn has_name(member: &Member, word: &str) -> bool {
    member.name == word || member.id.eq_ignore_ascii_case(word)
}

/// Whether it was added, and has not published its name and client URLs yet.
fn is_unjoined(member: &Member) -> bool {
    member.role == Role::Unstarted
        || (member.role == Role::Unready && member.client_urls.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_health::ListedRole;

    const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

    fn member(name: &str, role: Role) -> Member {
        Member {
            name: name.into(),
            id: format!("{name}1"),
            role,
            listed: ListedRole(MemberRole::from_flags(role == Role::Learner, false, false)),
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
        let (name, peer_urls) = (name.into(), vec![url.into()]);
        let wanted = MemberSpec { id: 0, name, peer_urls, role: MemberRole::Voter };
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
            let message = typed::check_unused(&urls(taken), &preflight.staying(Some(former.id)))
                .expect_err("b has it");
            assert!(message.contains("b already uses http://b:2380"), "{message}");
        }
        assert_eq!(
            typed::check_unused(
                &urls("http://c:2380,http://new:2380"),
                &preflight.staying(Some(former.id))
            ),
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
        cluster.members[3].listed.0 = MemberRole::Learner;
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
