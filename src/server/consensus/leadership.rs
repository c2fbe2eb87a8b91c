//! Logs leader elections and losses with the messages of etcd's Raft library, which alerts and
//! scripts count.

/// Tracks the last leader that was logged.
#[derive(Debug, Default)]
pub struct Leadership {
    /// 0 if there is none.
    announced: u64,
    /// Whether the last poll found no leader. Debounces the false loss that a briefly paused
    /// process sees when it resumes.
    doubted: bool,
}

/// A change of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Lost(u64),
    Elected(u64),
}

impl Leadership {
    /// Logs any change. `leader` is the current leader, or 0; `me` is the local member.
    pub fn log_changes(&mut self, me: u64, leader: u64, term: u64) {
        for event in self.events(leader).into_iter().flatten() {
            let (words, whom) = match event {
                Event::Lost(whom) => ("lost leader", whom),
                Event::Elected(whom) => ("elected leader", whom),
            };
            let leader = format!("{whom:x}");
            tracing::info!(leader, term, "raft.node: {me:x} {words} {leader} at term {term}");
        }
    }

    /// A direct change of leader yields both events, since the old leader is always lost before the
    /// new one is elected.
    fn events(&mut self, leader: u64) -> [Option<Event>; 2] {
        if leader == 0 && self.announced != 0 && !std::mem::replace(&mut self.doubted, true) {
            return [None, None];
        }
        self.doubted = false;
        if leader == self.announced {
            return [None, None];
        }
        let before = std::mem::replace(&mut self.announced, leader);
        [Some(before).filter(|id| *id != 0).map(Event::Lost), Some(leader).filter(|id| *id != 0).map(Event::Elected)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_told_at_the_second_look_and_an_election_at_once() {
        let mut leadership = Leadership::default();
        let events: Vec<Vec<Event>> =
            [0, 0, 1, 1, 0, 1, 0, 0, 0, 2, 3, 0, 4].map(|leader| leadership.events(leader).into_iter().flatten().collect()).into();
        let (lost, elected) = (Event::Lost, Event::Elected);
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
