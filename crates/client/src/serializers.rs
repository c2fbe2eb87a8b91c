//! Serializers that give responses the JSON that they have in Go.

use crate::pb::{ResponseOp, response_op::Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap, SerializeSeq, Serializer};

/// Go's `omitempty`.
pub fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Go's `[]byte`.
pub fn base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

/// Go's `[][]byte`.
pub fn each_base64<S: Serializer>(all: &[Vec<u8>], serializer: S) -> Result<S::Ok, S::Error> {
    let mut list = serializer.serialize_seq(Some(all.len()))?;
    all.iter().try_for_each(|bytes| list.serialize_element(&STANDARD.encode(bytes)))?;
    list.end()
}

/// The response to a txn operation is nested under its oneof name.
impl Serialize for ResponseOp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        struct Kind<'a>(&'a Option<Response>);
        impl Serialize for Kind<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut map = serializer.serialize_map(None)?;
                match self.0 {
                    Some(Response::ResponseRange(response)) => {
                        map.serialize_entry("response_range", response)?
                    }
                    Some(Response::ResponsePut(response)) => {
                        map.serialize_entry("response_put", response)?
                    }
                    Some(Response::ResponseDeleteRange(response)) => {
                        map.serialize_entry("response_delete_range", response)?
                    }
                    Some(Response::ResponseTxn(response)) => {
                        map.serialize_entry("response_txn", response)?
                    }
                    None => {}
                }
                map.end()
            }
        }
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry("Response", &Kind(&self.response))?;
        map.end()
    }
}
