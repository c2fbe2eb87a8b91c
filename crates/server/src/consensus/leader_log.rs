//! Logs leader elections and losses with the messages of etcd's Raft library, which alerts and
//! scripts count.

/// Tracks the last leader that was logged.
#[derive(Debug, Default)]
pub struct LeaderLogger {
    /// 0 if there is none.
    logged: u64,
    /// Whether the last poll found no leader. Debounces the false loss that a briefly paused
    /// process sees when it resumes.
    suspected: bool,
}

/// A change of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderEvent {
    Lost(u64),
    Elected(u64),
}

impl LeaderLogger {
    /// Logs any change. `leader` is the current leader, or 0; `me` is the local member.
    pub fn log_changes(&mut self, me: u64, leader: u64, term: u64) {
        for event in self.events(leader).into_iter().flatten() {
            let (verb, id) = match event {
                LeaderEvent::Lost(id) => ("lost leader", id),
                LeaderEvent::Elected(id) => ("elected leader", id),
            };
            let leader = format!("{id:x}");
            tracing::info!(leader, term, "raft.node: {me:x} {verb} {leader} at term {term}");
        }
    }

    /// A direct change of leader yields both events, since the old leader is always lost before the
    /// new one is elected.
    fn events(&mut self, leader: u64) -> [Option<LeaderEvent>; 2] {
        if leader == 0 && self.logged != 0 && !std::mem::replace(&mut self.suspected, true) {
            return [None, None];
        }
        self.suspected = false;
        if leader == self.logged {
            return [None, None];
        }
        let before = std::mem::replace(&mut self.logged, leader);
        [
            Some(before).filter(|id| *id != 0).map(LeaderEvent::Lost),
            Some(leader).filter(|id| *id != 0).map(LeaderEvent::Elected),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_logged_at_the_second_poll_and_an_election_at_once() {
        let mut logger = LeaderLogger::default();
        let events: Vec<Vec<LeaderEvent>> = [0, 0, 1, 1, 0, 1, 0, 0, 0, 2, 3, 0, 4]
            .map(|leader| logger.events(leader).into_iter().flatten().collect())
            .into();
        let (lost, elected) = (LeaderEvent::Lost, LeaderEvent::Elected);
        assert_eq!(
            events,
            [
                vec![],
                vec![],
                vec![elected(1)],
                vec![],
                vec![],
                vec![],
                vec![],
                vec![lost(1)],
                vec![],
                vec![elected(2)],
                vec![lost(2), elected(3)],
                vec![],
                vec![lost(3), elected(4)],
            ]
        );
    }
}
