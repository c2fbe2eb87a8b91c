//! The KV calls of the workload, through the JSON gateway.

use crate::linearizability::clients::Token;
use crate::linearizability::perform::Store;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rusd_api::etcdserverpb::{self as pb, compare::TargetUnion, request_op, response_op};
use rusd_api::mvccpb::KeyValue;
use serde_json::{Value, json};
use tonic::codegen::http;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt;

/// A client of one member's JSON gateway.
pub struct Json {
    /// It carries any HTTP/2 request.
    pub channel: Channel,
    /// The token of the client's user.
    pub token: Token,
}

impl Json {
    async fn call(&self, method: &str, body: Value) -> Result<Value, Status> {
        let mut request = http::Request::post(format!("/v3/kv/{method}"));
        if let Some(token) = self.token.get() {
            request = request.header("authorization", token.as_bytes());
        }
        let request = request.body(tonic::body::Body::new(body.to_string())).expect("it is valid");
        let broken = |error: &dyn std::fmt::Display| Status::unavailable(error.to_string());
        let response = self.channel.clone().oneshot(request).await.map_err(|it| broken(&it))?;
        let is_ok = response.status().is_success();
        let body = axum::body::to_bytes(axum::body::Body::new(response.into_body()), usize::MAX);
        let body = body.await.map_err(|it| broken(&it))?;
        let body: Value = serde_json::from_slice(&body).map_err(|it| broken(&it))?;
        let code = body["code"].as_i64().and_then(|code| i32::try_from(code).ok());
        let message = body["message"].as_str().unwrap_or_default();
        match is_ok {
            true => Ok(body),
            false => Err(Status::new(code.map_or(Code::Unknown, Code::from), message)),
        }
    }
}

impl Store for Json {
    async fn put(&mut self, request: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        Ok(put_response(&self.call("put", put(&request)).await?))
    }

    async fn delete_range(
        &mut self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        Ok(delete_response(&self.call("deleterange", delete(&request)).await?))
    }

    async fn txn(&mut self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        let body = json!({
            "compare": Vec::from_iter(request.compare.iter().map(compare)),
            "success": Vec::from_iter(request.success.iter().map(operation)),
            "failure": Vec::from_iter(request.failure.iter().map(operation)),
        });
        let body = self.call("txn", body).await?;
        let responses = items(&body["responses"]).map(outcome).collect();
        Ok(pb::TxnResponse {
            header: header(&body),
            succeeded: body["succeeded"] == true,
            responses,
        })
    }

    async fn range(&mut self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        Ok(range_response(&self.call("range", range(&request)).await?))
    }

    async fn compact(
        &mut self,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        let body = json!({"revision": request.revision, "physical": request.physical});
        Ok(pb::CompactionResponse { header: header(&self.call("compaction", body).await?) })
    }
}

fn encode(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn put(request: &pb::PutRequest) -> Value {
    let pb::PutRequest { key, value, prev_kv, .. } = request;
    json!({"key": encode(key), "value": encode(value), "prev_kv": prev_kv})
}

fn delete(request: &pb::DeleteRangeRequest) -> Value {
    let pb::DeleteRangeRequest { key, range_end, prev_kv } = request;
    json!({"key": encode(key), "range_end": encode(range_end), "prev_kv": prev_kv})
}

fn range(request: &pb::RangeRequest) -> Value {
    let pb::RangeRequest { key, range_end, revision, serializable, limit, .. } = request;
    json!({
        "key": encode(key),
        "range_end": encode(range_end),
        "revision": revision,
        "serializable": serializable,
        "limit": limit,
    })
}

fn compare(compare: &pb::Compare) -> Value {
    let (field, value) = match compare.target_union.as_ref().expect("it has a target") {
        TargetUnion::ModRevision(revision) => ("mod_revision", json!(revision)),
        TargetUnion::Version(version) => ("version", json!(version)),
        TargetUnion::Value(value) => ("value", json!(encode(value))),
        other => panic!("the workload does not compare {other:?}"),
    };
    let (result, target) = (compare.result().as_str_name(), compare.target().as_str_name());
    json!({"key": encode(&compare.key), "result": result, "target": target, field: value})
}

fn operation(operation: &pb::RequestOp) -> Value {
    match operation.request.as_ref().expect("it has a request") {
        request_op::Request::RequestPut(request) => json!({"request_put": put(request)}),
        request_op::Request::RequestRange(request) => json!({"request_range": range(request)}),
        request_op::Request::RequestDeleteRange(request) => {
            json!({"request_delete_range": delete(request)})
        }
        other => panic!("the workload does not send {other:?}"),
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A 64-bit number is a string, and is left out if it is 0.
fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().expect("a number"))
}

fn header(body: &Value) -> Option<pb::ResponseHeader> {
    let revision = number(&body.get("header")?["revision"]);
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

fn key_value(kv: &Value) -> KeyValue {
    let decode = |field: &str| {
        BASE64_STANDARD.decode(kv[field].as_str().unwrap_or_default()).expect("base64").into()
    };
    KeyValue {
        key: decode("key"),
        value: decode("value"),
        create_revision: number(&kv["create_revision"]),
        mod_revision: number(&kv["mod_revision"]),
        version: number(&kv["version"]),
        lease: number(&kv["lease"]),
    }
}

fn put_response(body: &Value) -> pb::PutResponse {
    pb::PutResponse { header: header(body), prev_kv: body.get("prev_kv").map(key_value) }
}

fn delete_response(body: &Value) -> pb::DeleteRangeResponse {
    let prev_kvs = items(&body["prev_kvs"]).map(key_value).collect();
    pb::DeleteRangeResponse { header: header(body), deleted: number(&body["deleted"]), prev_kvs }
}

fn range_response(body: &Value) -> pb::RangeResponse {
    pb::RangeResponse {
        header: header(body),
        kvs: items(&body["kvs"]).map(key_value).collect(),
        more: body["more"] == true,
        count: number(&body["count"]),
    }
}

fn outcome(body: &Value) -> pb::ResponseOp {
    use response_op::Response::{ResponseDeleteRange, ResponsePut, ResponseRange};
    let put = body.get("response_put").map(put_response).map(ResponsePut);
    let range = body.get("response_range").map(range_response).map(ResponseRange);
    let delete = body.get("response_delete_range").map(delete_response).map(ResponseDeleteRange);
    pb::ResponseOp { response: put.or(range).or(delete) }
}
