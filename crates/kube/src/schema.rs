//! The protobuf messages of Kubernetes' built-in kinds, from the table that `tools/k8s/schema`
//! generates. It has two sorts of lines:
//!
//! ```text
//! apps/v1/Deployment = apps.v1.Deployment       a kind and its message
//! apps.v1.Deployment object 1:metadata:TYPE     a message, its form and its fields
//! ```
//!
//! A field is `NUMBER:NAME:TYPE`. JSON omits an empty field whose name ends in `?`, and inlines one
//! without a name. `*` before the type means optional, `[]` a list, and `{}` a map.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

/// Lines by their first word. Each is parsed at its first use: most commands need only a few.
static TABLE: LazyLock<HashMap<&str, (&str, OnceLock<Message>)>> = LazyLock::new(|| {
    let lines = include_str!("generated/schema.txt").lines().filter(|line| !line.starts_with('#'));
    let lines = lines.filter_map(|line| line.split_once(' '));
    lines.map(|(name, rest)| (name, (rest, OnceLock::new()))).collect()
});

/// What all kinds have in common, also those that the table lacks.
static ANY_KIND: LazyLock<Message> =
    LazyLock::new(|| Message::parse("object 1:metadata:meta.v1.ObjectMeta"));

pub struct Message {
    /// How it appears in JSON: as an `object`, or as one value that is made from its fields.
    pub form: &'static str,
    pub fields: Vec<Field>,
}

pub struct Field {
    pub number: u32,
    pub name: &'static str,
    pub omit_empty: bool,
    pub shape: Shape,
    /// The name of a scalar type or of a message.
    pub element: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Plain,
    Optional,
    List,
    Map,
}

impl Message {
    pub fn of_kind(api_version: &str, kind: &str) -> &'static Self {
        let line = TABLE.get(&*format!("{api_version}/{kind}"));
        line.and_then(|(rest, _)| rest.strip_prefix("= ")).map_or(&ANY_KIND, Self::named)
    }

    /// The name must come from the table.
    pub fn named(name: &str) -> &'static Self {
        let (line, message) = TABLE.get(name).expect("the table defines each type that it uses");
        message.get_or_init(|| Self::parse(line))
    }

    fn parse(line: &'static str) -> Self {
        let mut words = line.split(' ');
        let form = words.next().unwrap_or_default();
        let fields = words.map(|word| Field::parse(word).expect("a generated field")).collect();
        Self { form, fields }
    }
}

impl Field {
    fn parse(word: &'static str) -> Option<Self> {
        let (number, rest) = word.split_once(':')?;
        let (name, rest) = rest.split_once(':')?;
        let (shape, element) = [("*", Shape::Optional), ("[]", Shape::List), ("{}", Shape::Map)]
            .into_iter()
            .find_map(|(mark, shape)| Some((shape, rest.strip_prefix(mark)?)))
            .unwrap_or((Shape::Plain, rest));
        Some(Self {
            number: number.parse().ok()?,
            name: name.trim_end_matches('?'),
            omit_empty: name.ends_with('?'),
            shape,
            element,
        })
    }
}

#[test]
fn the_table_defines_each_type_that_it_uses() {
    let scalars = ["string", "bytes", "json", "bool", "int", "double"];
    for (name, (line, _)) in &*TABLE {
        let mut numbers = std::collections::HashSet::new();
        for field in &Message::named(line.strip_prefix("= ").unwrap_or(name)).fields {
            assert!(
                scalars.contains(&field.element) || TABLE.contains_key(field.element),
                "{name}"
            );
            assert!(numbers.insert(field.number), "{name} repeats {}", field.number);
        }
    }
}
