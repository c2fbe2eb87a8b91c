//! Tells in the words of etcd's Raft who leads, and that nobody does. Alerts and scripts count
//! these lines.

/// The leader that was announced last.
#[derive(Debug, Default)]
pub struct Leadership {
    /// 0 if there is none.
    announced: u64,
    /// Whether there was none at the last look. A process that was paused for a moment seems to
    /// have lost its leader when it goes on.
    doubted: bool,
}

/// What has happened to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Lost(u64),
    Elected(u64),
}

impl Leadership {
    /// Tells what has changed. `leader` is the member that leads now, 0 if there is none; `me` says
    /// so.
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

    /// Nobody is elected before the last leader is lost, so both are told where this member has
    /// seen nothing in between.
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
