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
static MEMBER_NAMES: RwLock<BTreeMap<u64, String>> = RwLock::new(BTreeMap::new());
/// Above this size, removed members are evicted.
const MAX_MEMBER_NAMES: usize = 500;
/// Shorter tokens aren't ids: ids are 64-bit hashes, whose upper half is hardly ever zero.
const MIN_ID_CHARS: usize = 8;

/// Registers member names by id. An empty name does not overwrite a known one.
pub fn register_members(members: impl IntoIterator<Item = (u64, String)>) {
    let members: BTreeMap<u64, String> = members.into_iter().collect();
    let mut known = MEMBER_NAMES.write();
    if known.len() + members.len() > MAX_MEMBER_NAMES {
        known.retain(|id, _| members.contains_key(id));
    }
    known.extend(members.into_iter().filter(|(_, name)| !name.is_empty()));
}

/// If a value consists only of ids, returns their names, separated by commas.
pub(super) fn names_of(value: &Value) -> Option<String> {
    let known = MEMBER_NAMES.read();
    let Value::String(text) = value else { return known.get(&value.as_u64()?).cloned() };
    let mut names = Vec::new();
    for word in text.split(is_separator).filter(|word| !word.is_empty()) {
        names.push(member(&known, word)?.1);
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Puts each member's name before its id; `None` if the string has no ids.
pub(super) fn annotate_ids(text: &str) -> Option<String> {
    let known = MEMBER_NAMES.read();
    let (mut annotated, mut count) = (String::new(), 0);
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        match member(&known, word).map(|(id, name)| (id, quote_name(name))) {
            // The message may include the name already.
            Some((id, name)) if !annotated.ends_with(&format!("{name} (")) => {
                count += 1;
                // Writing to a String can't fail.
                let _ = write!(annotated, "{name} ({id:x}){}", &piece[word.len()..]);
            }
            _ => annotated.push_str(piece),
        }
    }
    (count > 0).then_some(annotated)
}

fn is_separator(character: char) -> bool {
    !character.is_ascii_alphanumeric()
}

/// Looks up a token that may be a hexadecimal or decimal id.
fn member<'a>(known: &'a BTreeMap<u64, String>, word: &str) -> Option<(u64, &'a str)> {
    if word.len() < MIN_ID_CHARS {
        return None;
    }
    [16, 10].into_iter().find_map(|radix| {
        let id = u64::from_str_radix(word, radix).ok()?;
        Some((id, known.get(&id)?.as_str()))
    })
}

/// Quotes a name if its end would otherwise be ambiguous.
pub(super) fn quote_name(name: &str) -> String {
    let is_plain = |character: char| {
        !character.is_whitespace() && !character.is_control() && !"\"()[]".contains(character)
    };
    if name.chars().all(is_plain) { name.to_owned() } else { Value::from(name).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_annotated_anywhere_in_a_string() {
        let (b, c) = (0x7de0_1234_5678_9abc_u64, 0x91bc_a7b1_c5e3_0042_u64);
        register_members([(b, "b".to_owned()), (c, "my c".to_owned())]);
        register_members([(b, String::new())]);
        let annotated = |text: &str| annotate_ids(text).unwrap_or_else(|| "none".into());
        assert_eq!(annotated(&format!("{b:x}")), format!("b ({b:x})"));
        assert_eq!(
            annotated(&format!("lost {b:x}, {c:x}.")),
            format!("lost b ({b:x}), \"my c\" ({c:x}).")
        );
        assert_eq!(
            annotated(&format!("[{b}]")),
            format!("[b ({b:x})]"),
            "Rust's own lists are decimal"
        );
        assert_eq!(annotated(&format!("{}", b + 1)), "none");
        assert_eq!(
            annotate_ids(&format!("b ({b:x}) has other data")),
            None,
            "it has its name already"
        );
        assert_eq!(annotate_ids("café 12345678"), None);

        assert_eq!(names_of(&format!("{b:x},{c:x}").into()), Some("b, my c".into()));
        assert_eq!(
            (names_of(&b.into()), names_of(&7.into()), names_of(&true.into())),
            (Some("b".into()), None, None)
        );
        assert_eq!((names_of(&format!("from {b:x}").into()), names_of(&"".into())), (None, None));
    }
}
