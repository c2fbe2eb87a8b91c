//! The protobuf schema for JSON transcoding, built from the descriptors that gRPC reflection
//! serves.

use http::Uri;
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use rusd_api as pb;
use std::collections::HashMap;
use std::sync::LazyLock;

/// etcd's messages and methods, parsed on the first request.
pub static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::read(pb::DESCRIPTORS));

/// All messages, enums and methods. Messages and enums are referenced by index.
#[derive(Debug)]
pub struct Schema {
    pub messages: Vec<Message>,
    /// For each enum, its values with their names.
    pub enums: Vec<Vec<(i32, String)>>,
    methods: HashMap<String, Method>,
}

/// A message.
#[derive(Debug)]
pub struct Message {
    /// The fields, in declaration order.
    pub fields: Vec<Field>,
    /// The full names of the oneofs, which appear in Go's errors.
    pub oneofs: Vec<String>,
}

/// A field.
#[derive(Debug)]
pub struct Field {
    pub number: u32,
    pub name: String,
    /// The name in camel case, which requests may use, too.
    pub json_name: String,
    pub kind: FieldKind,
    pub repeated: bool,
    #[cfg(test)]
    is_unpacked: bool,
    pub oneof: Option<usize>,
}

/// The types that etcd's fields have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldKind {
    Bool,
    Int64,
    Uint64,
    Uint32,
    Text,
    Bytes,
    Enum(usize),
    Message(usize),
}

/// A method.
#[derive(Debug)]
pub struct Method {
    /// The path of the method in gRPC: `/SERVICE/METHOD`.
    pub path: Uri,
    pub request: usize,
    pub response: usize,
    /// Whether clients send a stream.
    pub is_client_streaming: bool,
    /// Whether clients get a stream.
    pub is_server_streaming: bool,
}

impl FieldKind {
    /// Returns the name that protobuf has for the type.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int64 => "int64",
            Self::Uint64 => "uint64",
            Self::Uint32 => "uint32",
            Self::Text => "string",
            Self::Bytes => "bytes",
            Self::Enum(_) => "enum",
            Self::Message(_) => "message",
        }
    }
}

impl Message {
    /// Finds a field by its camel case or declared name.
    pub fn field(&self, name: &str) -> Option<(usize, &Field)> {
        let by = |of: fn(&Field) -> &String| {
            self.fields.iter().enumerate().find(|(_, field)| of(field) == name)
        };
        by(|field| &field.json_name).or_else(|| by(|field| &field.name))
    }
}

impl Schema {
    /// Finds a method by its service and name.
    pub fn method(&self, service: &str, name: &str) -> Option<&Method> {
        self.methods.get(&format!("/{service}/{name}"))
    }

    fn read(descriptors: &[u8]) -> Self {
        let set = FileDescriptorSet::decode(descriptors).expect("generated from our .proto files");
        let mut found = DescriptorIndex::default();
        for file in &set.file {
            let package = format!(".{}", file.package());
            file.enum_type.iter().for_each(|one| found.note_enum(&package, one));
            file.message_type.iter().for_each(|message| found.note(&package, message));
        }
        let messages =
            found.messages.iter().map(|(name, message)| found.message(name, message)).collect();
        let enums = found.enums.iter().map(|one| {
            one.value.iter().map(|value| (value.number(), value.name().to_owned())).collect()
        });
        let mut methods = HashMap::new();
        for (file, service) in
            set.file.iter().flat_map(|file| file.service.iter().map(move |service| (file, service)))
        {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let known = Method {
                    path: path.parse().expect("a valid path"),
                    request: found.index(method.input_type()),
                    response: found.index(method.output_type()),
                    is_client_streaming: method.client_streaming(),
                    is_server_streaming: method.server_streaming(),
                };
                methods.insert(path, known);
            }
        }
        Self { messages, enums: enums.collect(), methods }
    }
}

/// The descriptors by full name, for resolving names to indexes.
#[derive(Default)]
struct DescriptorIndex<'a> {
    messages: Vec<(String, &'a DescriptorProto)>,
    enums: Vec<&'a EnumDescriptorProto>,
    indexes: HashMap<String, usize>,
}

impl<'a> DescriptorIndex<'a> {
    fn note(&mut self, within: &str, message: &'a DescriptorProto) {
        let name = format!("{within}.{}", message.name());
        self.indexes.insert(name.clone(), self.messages.len());
        self.messages.push((name.clone(), message));
        message.enum_type.iter().for_each(|one| self.note_enum(&name, one));
        message.nested_type.iter().for_each(|inner| self.note(&name, inner));
    }

    fn note_enum(&mut self, within: &str, one: &'a EnumDescriptorProto) {
        self.indexes.insert(format!("{within}.{}", one.name()), self.enums.len());
        self.enums.push(one);
    }

    fn index(&self, name: &str) -> usize {
        *self.indexes.get(name).expect("descriptors are complete")
    }

    fn message(&self, name: &str, message: &DescriptorProto) -> Message {
        let full = |one: &str| format!("{}.{one}", name.trim_start_matches('.'));
        Message {
            fields: message.field.iter().map(|field| self.field(field)).collect(),
            oneofs: message.oneof_decl.iter().map(|oneof| full(oneof.name())).collect(),
        }
    }

    fn field(&self, field: &FieldDescriptorProto) -> Field {
        let kind = match field.r#type() {
            Type::Bool => FieldKind::Bool,
            Type::Int64 => FieldKind::Int64,
            Type::Uint64 => FieldKind::Uint64,
            Type::Uint32 => FieldKind::Uint32,
            Type::String => FieldKind::Text,
            Type::Bytes => FieldKind::Bytes,
            Type::Enum => FieldKind::Enum(self.index(field.type_name())),
            Type::Message => FieldKind::Message(self.index(field.type_name())),
            other => panic!("unsupported type {other:?} of field {}", field.name()),
        };
        Field {
            number: u32::try_from(field.number()).expect("fields count from one"),
            name: field.name().into(),
            json_name: field.json_name().into(),
            kind,
            repeated: field.label() == Label::Repeated,
            #[cfg(test)]
            is_unpacked: field.options.as_ref().is_some_and(|it| it.packed == Some(false)),
            oneof: field.oneof_index.and_then(|index| usize::try_from(index).ok()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_both_spellings() {
        let put = SCHEMA.method("etcdserverpb.KV", "Put").expect("a method");
        assert_eq!(
            (put.path.path(), put.is_client_streaming, put.is_server_streaming),
            ("/etcdserverpb.KV/Put", false, false)
        );
        let put = &SCHEMA.messages[put.request];
        for name in ["prev_kv", "prevKv"] {
            let (_, field) = put.field(name).expect("a field");
            assert_eq!((field.number, field.kind, field.repeated), (4, FieldKind::Bool, false));
        }
        assert!(put.field("prevKV").is_none());
        let txn =
            &SCHEMA.messages[SCHEMA.method("etcdserverpb.KV", "Txn").expect("a method").request];
        let Some((_, Field { kind: FieldKind::Message(operation), repeated: true, .. })) =
            txn.field("success")
        else {
            panic!("{txn:?}")
        };
        assert_eq!(SCHEMA.messages[*operation].oneofs, ["etcdserverpb.RequestOp.request"]);
    }

    /// Responses are transcoded as they are read, so wire order must equal the field order of
    /// etcd's JSON.
    #[test]
    fn fields_are_declared_by_number_and_numbers_are_never_packed() {
        let mut open: Vec<usize> = SCHEMA.methods.values().map(|method| method.response).collect();
        let mut seen = vec![false; SCHEMA.messages.len()];
        while let Some(index) = open.pop() {
            if std::mem::replace(&mut seen[index], true) {
                continue;
            }
            let fields = &SCHEMA.messages[index].fields;
            assert!(fields.is_sorted_by_key(|field| field.number), "{fields:?}");
            for field in fields {
                assert!(
                    !field.repeated
                        || field.is_unpacked
                        || matches!(
                            field.kind,
                            FieldKind::Message(_) | FieldKind::Text | FieldKind::Bytes
                        ),
                    "{field:?}"
                );
                open.extend(if let FieldKind::Message(inner) = field.kind {
                    Some(inner)
                } else {
                    None
                });
            }
        }
    }
}
