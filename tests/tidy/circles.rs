//! Forbids dependency cycles between sibling modules: neither could be read without the other.
//! Shared code belongs in a third module or in the parent, which may use its children and be used
//! by them.

use crate::PRODUCT;
use crate::source::{folder_of, product};
use std::collections::BTreeMap;

/// Unavoidable cycles, with the reasons.
const ALLOWED: [[&str; 2]; 5] = [
    // The state shared by all connections holds interrupted transfers, which need a connection.
    ["network/src/channel", "network/src/transfer"],
    // openraft's traits make each refer to the other.
    ["storage/src/raft/responder", "storage/src/raft/types"],
    // TLS creates streams, and a stream holds the certificate that TLS verified.
    ["crates/transport/src/stream", "crates/transport/src/tls"],
    // A CA's constraints are part of its certificate, and are checked against other certificates.
    ["crates/transport/src/tls/x509/certificate", "crates/transport/src/tls/x509/name_constraints"],
    ["crates/transport/src/tls/x509/certificate", "crates/transport/src/tls/x509/policies"],
];

/// A Rust path, split into segments.
type Names<'a> = Vec<&'a str>;

/// A crate's module sources, by path without `.rs`.
struct Crate<'a> {
    root: &'a str,
    modules: &'a BTreeMap<String, String>,
    /// The origins of the names that a module re-exports with `pub use`.
    passed_on: BTreeMap<(&'a str, &'a str), Names<'a>>,
}

impl<'a> Crate<'a> {
    fn new(root: &'a str, modules: &'a BTreeMap<String, String>) -> Self {
        let mut passed_on = BTreeMap::new();
        for (module, text) in modules {
            for begin in ["pub use ", "pub(crate) use ", "pub(super) use "] {
                let mut found = Vec::new();
                for rest in text.split(begin).skip(1) {
                    read(rest, &[], &mut found);
                }
                passed_on.extend(
                    found
                        .into_iter()
                        .filter_map(|path| Some(((module.as_str(), *path.last()?), path))),
                );
            }
        }
        Self { root, modules, passed_on }
    }

    /// Resolves a path written in `module` to the module that it refers to.
    fn find(&self, module: &str, path: &[&str]) -> String {
        let (mut at, mut rest) = (module.to_owned(), path);
        while let [name, after @ ..] = rest {
            let below = format!("{at}/{name}");
            at = match *name {
                "crate" => self.root.to_owned(),
                "self" => at,
                "super" => {
                    at.rsplit_once('/').map_or_else(String::new, |(above, _)| above.to_owned())
                }
                _ if self.modules.contains_key(&below) => below,
                name => {
                    return self
                        .passed_on
                        .get(&(at.as_str(), name))
                        .map_or_else(|| at.clone(), |real| self.find(&at, real));
                }
            };
            rest = after;
        }
        at
    }

    /// Dependencies between siblings, each with an example.
    fn uses(&self) -> BTreeMap<[String; 2], String> {
        let mut uses = BTreeMap::new();
        for (module, text) in self.modules {
            for path in paths(text) {
                if let Some(pair) = neighbours(module, &self.find(module, &path)) {
                    uses.entry(pair)
                        .or_insert_with(|| format!("{module} uses {}", path.join("::")));
                }
            }
        }
        uses
    }
}

/// Returns all crate-local paths in the source.
fn paths(text: &str) -> Vec<Names<'_>> {
    let mut found = Vec::new();
    for begin in ["crate::", "super::", "self::"] {
        for (at, _) in text.match_indices(begin) {
            let is_begin = !text[..at]
                .ends_with(|letter: char| letter.is_alphanumeric() || "_:$".contains(letter));
            if is_begin {
                read(&text[at..], &[], &mut found);
            }
        }
    }
    found
}

/// Parses a path, or several in braces, and returns the remaining input.
fn read<'a>(text: &'a str, before: &[&'a str], found: &mut Vec<Names<'a>>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut list) = text.strip_prefix('{') {
        loop {
            list = list.trim_start_matches([' ', '\n', ',']);
            if let Some(rest) = list.strip_prefix('}') {
                return rest;
            }
            let rest = read(list, before, found);
            if rest.len() == list.len() {
                // Not a list of names.
                return rest;
            }
            list = rest;
        }
    }
    let is_name = |letter: char| letter.is_alphanumeric() || letter == '_';
    let (name, rest) =
        text.split_at(text.find(|letter: char| !is_name(letter)).unwrap_or(text.len()));
    let mut path = before.to_vec();
    path.push(name);
    if let Some(rest) = rest.strip_prefix("::") {
        return read(rest, &path, found);
    }
    found.push(path);
    let rest = rest.trim_start_matches('*');
    rest.strip_prefix(" as ").map_or(rest, |alias| alias.trim_start_matches(is_name))
}

/// Returns the sibling modules that contain these two, or `None` if one contains the other.
fn neighbours(one: &str, other: &str) -> Option<[String; 2]> {
    let (ones, others): (Names<'_>, Names<'_>) =
        (one.split('/').collect(), other.split('/').collect());
    let same = ones.iter().zip(&others).take_while(|(one, other)| one == other).count();
    (same < ones.len() && same < others.len())
        .then(|| [ones[..=same].join("/"), others[..=same].join("/")])
}

/// Returns the examples of the dependencies that are part of a cycle of any length, or join two.
fn in_cycles(mut uses: BTreeMap<[String; 2], String>) -> Vec<String> {
    loop {
        let pairs: Vec<[String; 2]> = uses.keys().cloned().collect();
        uses.retain(|[user, used], _| {
            pairs.iter().any(|[_, to]| to == user) && pairs.iter().any(|[from, _]| from == used)
        });
        if uses.len() == pairs.len() {
            return uses.into_values().collect();
        }
    }
}

#[test]
fn a_cycle_of_three_is_found() {
    let pairs = [["a", "b"], ["b", "c"], ["c", "a"], ["c", "d"], ["e", "a"]];
    let uses = pairs.map(|pair| (pair.map(str::to_owned), pair.concat()));
    assert_eq!(in_cycles(uses.into()), ["ab", "bc", "ca"]);
}

#[test]
fn no_neighbours_use_each_other() {
    let mut circles = Vec::new();
    for root in PRODUCT {
        let files = product(root).into_iter().filter(|(path, _)| !path.ends_with("/main.rs"));
        let modules = files.map(|(path, text)| (folder_of(&path).to_owned(), text)).collect();
        let mut uses = Crate::new(root, &modules).uses();
        uses.retain(|[one, other], _| !ALLOWED.contains(&[one.as_str(), other.as_str()]));
        circles.extend(in_cycles(uses));
    }
    assert_eq!(circles, Vec::<String>::new());
}

#[test]
fn paths_are_found_however_they_are_written() {
    let files = [
        ("x/a", "pub use c::{Deep, self as d};"),
        ("x/a/c", "pub struct Deep;"),
        ("x/b", "use super::{\n    a::{Deep, c::*},\n    Top,\n};\nfn f() { crate::a::c::g() }"),
    ];
    let modules = files.map(|(module, text)| (module.to_owned(), text.to_owned())).into();
    let all = Crate::new("x", &modules);
    let found: Vec<String> =
        paths(&modules["x/b"]).iter().map(|path| all.find("x/b", path)).collect();
    assert_eq!(found, ["x/a/c", "x/a/c", "x/a/c", "x"]);
    assert_eq!(all.uses().into_keys().collect::<Vec<_>>(), [["x/b".to_owned(), "x/a".to_owned()]]);
}
