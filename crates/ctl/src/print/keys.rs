//! Prints KV and watch responses. A txn response nests the other KV responses, so they share this
//! code.

use super::{Fields, Format, OutputBuffer, Printer};
use crate::exit::Outcome;
use crate::pb::event::EventType;
use crate::pb::response_op::Response;
use crate::pb::{
    DeleteRangeResponse, Event, KeyValue, PutResponse, RangeResponse, TxnResponse, WatchResponse,
};
use prost::Message;
use rusd_client::WatchUpdate;
use std::fmt::Write as _;

/// A printable KV response.
pub trait PrintKv: Message + serde::Serialize + Sized {
    fn simple(&self, printer: Printer, text: &mut OutputBuffer);
    fn fields(&self, fields: &mut Fields);

    fn print(&self, printer: Printer) -> Outcome {
        printer.show(self, |text| self.simple(printer, text), |fields| self.fields(fields))
    }
}

fn kv(printer: Printer, kv: &KeyValue, text: &mut OutputBuffer) {
    let shown = |bytes: &[u8]| {
        let hex = |hex: String, byte: &u8| {
            let mut hex = hex;
            let _ = write!(hex, "\\x{byte:02x}");
            hex
        };
        if printer.hex {
            bytes.iter().fold(String::new(), hex).into_bytes()
        } else {
            bytes.to_vec()
        }
    };
    if !printer.value_only {
        text.line(shown(&kv.key));
    }
    text.line(shown(&kv.value));
}

impl PrintKv for RangeResponse {
    fn simple(&self, printer: Printer, text: &mut OutputBuffer) {
        self.kvs.iter().for_each(|found| kv(printer, found, text));
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        self.kvs.iter().for_each(|kv| fields.kv("", kv));
        fields.field("More", self.more);
        fields.field("Count", self.count);
    }
}

impl PrintKv for PutResponse {
    fn simple(&self, printer: Printer, text: &mut OutputBuffer) {
        text.line("OK");
        self.prev_kv.iter().for_each(|before| kv(printer, before, text));
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        self.prev_kv.iter().for_each(|kv| fields.kv("Prev", kv));
    }
}

impl PrintKv for DeleteRangeResponse {
    fn simple(&self, printer: Printer, text: &mut OutputBuffer) {
        text.line(self.deleted.to_string());
        self.prev_kvs.iter().for_each(|before| kv(printer, before, text));
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.field("Deleted", self.deleted);
        self.prev_kvs.iter().for_each(|kv| fields.kv("Prev", kv));
    }
}

impl PrintKv for TxnResponse {
    fn simple(&self, printer: Printer, text: &mut OutputBuffer) {
        text.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for response in self.responses.iter().filter_map(|response| response.response.as_ref()) {
            text.line("");
            match response {
                Response::ResponseRange(response) => response.simple(printer, text),
                Response::ResponsePut(response) => response.simple(printer, text),
                Response::ResponseDeleteRange(response) => response.simple(printer, text),
                Response::ResponseTxn(response) => response.simple(printer, text),
            }
        }
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.field("Succeeded", self.succeeded);
        for response in self.responses.iter().filter_map(|response| response.response.as_ref()) {
            match response {
                Response::ResponseRange(response) => response.fields(fields),
                Response::ResponsePut(response) => response.fields(fields),
                Response::ResponseDeleteRange(response) => response.fields(fields),
                Response::ResponseTxn(response) => response.fields(fields),
            }
        }
    }
}

pub fn print_update(update: &WatchUpdate, printer: Printer) -> Outcome {
    if printer.format == Format::Table {
        return printer.format.unsupported();
    }
    let binary = || {
        let response = WatchResponse {
            header: Some(update.header),
            events: update.events().to_vec(),
            compact_revision: update.compact_revision,
            canceled: update.canceled,
            created: update.created,
            ..WatchResponse::default()
        };
        Ok(response.encode_to_vec())
    };
    let simple = |text: &mut OutputBuffer| {
        for event in update.events() {
            text.line(event_type(event));
            event.prev_kv.iter().chain(&event.kv).for_each(|found| kv(printer, found, text));
        }
    };
    let fields = |fields: &mut Fields| {
        fields.header(Some(&update.header));
        for event in update.events() {
            fields.field("Type", event_type(event));
            event.prev_kv.iter().for_each(|kv| fields.kv("Prev", kv));
            fields.kv("", &event.kv.clone().unwrap_or_default());
        }
    };
    printer.print(update, binary, simple, Some(fields))
}

pub fn event_type(event: &Event) -> &'static str {
    if event.r#type() == EventType::Delete { "DELETE" } else { "PUT" }
}

#[test]
fn watch_update_serializes_as_in_go() {
    use crate::pb::ResponseHeader;
    let update = WatchUpdate {
        header: ResponseHeader { revision: 3, ..ResponseHeader::default() },
        ..WatchUpdate::default()
    };
    let expected = r#"{"Header":{"revision":3},"Events":null,"CompactRevision":0,"Canceled":false,"Created":false,"CancelReason":""}"#;
    assert_eq!(String::from_utf8_lossy(&super::json::text(&update)), expected);
}
