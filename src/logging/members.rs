//! Member name lookup for logs, so that operators need not memorize ids.
//!
//! Log lines refer to members by id, in `etcdctl`'s hexadecimal form. On output, the console format
//! puts the name before the id, and JSON adds a separate field. So no call site has to look names
//! up.

use parking_lot::RwLock;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The members of this process's cluster. Removed members are kept, since logs may still mention
/// them.
static KNOWN: RwLock<BTreeMap<u64, String>> = RwLock::new(BTreeMap::new());
/// Above this size, removed members are evicted.
const KNOWN_MAX: usize = 500;
/// Shorter tokens aren't ids: ids are 64-bit hashes, whose upper half is hardly ever zero.
const ID_LETTERS_MIN: usize = 8;

/// Registers member names by id. An empty name does not overwrite a known one.
pub fn know_members(members: impl IntoIterator<Item = (u64, String)>) {
    let members: BTreeMap<u64, String> = members.into_iter().collect();
    let mut known = KNOWN.write();
    if known.len() + members.len() > KNOWN_MAX {
        known.retain(|id, _| members.contains_key(id));
    }
    known.extend(members.into_iter().filter(|(_, name)| !name.is_empty()));
}

/// If a value consists only of ids, returns their names, separated by commas.
pub(super) fn named(value: &Value) -> Option<String> {
    let known = KNOWN.read();
    let Value::String(text) = value else { return known.get(&value.as_u64()?).cloned() };
    let mut names = Vec::new();
    for word in text.split(is_gap).filter(|word| !word.is_empty()) {
        names.push(member(&known, word)?.1);
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Puts each member's name before its id; `None` if the string has no ids.
pub(super) fn introduced(text: &str) -> Option<String> {
    let known = KNOWN.read();
    let (mut told, mut count) = (String::new(), 0);
    for piece in text.split_inclusive(is_gap) {
        let word = piece.trim_end_matches(is_gap);
        match member(&known, word).map(|(id, name)| (id, legible(name))) {
            // The message may include the name already.
            Some((id, name)) if !told.ends_with(&format!("{name} (")) => {
                count += 1;
                // Writing to a String can't fail.
                let _ = write!(told, "{name} ({id:x}){}", &piece[word.len()..]);
            }
            _ => told.push_str(piece),
        }
    }
    (count > 0).then_some(told)
}

fn is_gap(letter: char) -> bool {
    !letter.is_ascii_alphanumeric()
}

/// Looks up a token that may be a hexadecimal or decimal id.
fn member<'a>(known: &'a BTreeMap<u64, String>, word: &str) -> Option<(u64, &'a str)> {
    if word.len() < ID_LETTERS_MIN {
        return None;
    }
    [16, 10].into_iter().find_map(|radix| {
        let id = u64::from_str_radix(word, radix).ok()?;
        Some((id, known.get(&id)?.as_str()))
    })
}

/// Quotes a name if its end would otherwise be ambiguous.
pub(super) fn legible(name: &str) -> String {
    let is_plain = |letter: char| !letter.is_whitespace() && !letter.is_control() && !"\"()[]".contains(letter);
    if name.chars().all(is_plain) { name.to_owned() } else { Value::from(name).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_get_names_wherever_they_stand() {
        let (b, c) = (0x7de0_1234_5678_9abc_u64, 0x91bc_a7b1_c5e3_0042_u64);
        know_members([(b, "b".to_owned()), (c, "my c".to_owned())]);
        know_members([(b, String::new())]);
        let told = |text: &str| introduced(text).unwrap_or_else(|| "none".into());
        assert_eq!(told(&format!("{b:x}")), format!("b ({b:x})"));
        assert_eq!(told(&format!("lost {b:x}, {c:x}.")), format!("lost b ({b:x}), \"my c\" ({c:x})."));
        assert_eq!(told(&format!("[{b}]")), format!("[b ({b:x})]"), "Rust's own lists are decimal");
        assert_eq!(told(&format!("{}", b + 1)), "none");
        assert_eq!(introduced(&format!("b ({b:x}) has other data")), None, "it has its name already");
        assert_eq!(introduced("café 12345678"), None);

        assert_eq!(named(&format!("{b:x},{c:x}").into()), Some("b, my c".into()));
        assert_eq!((named(&b.into()), named(&7.into()), named(&true.into())), (Some("b".into()), None, None));
        assert_eq!((named(&format!("from {b:x}").into()), named(&"".into())), (None, None));
    }
}
