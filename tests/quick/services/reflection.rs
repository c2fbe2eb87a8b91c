//! gRPC reflection, which lets `grpcurl` call a member without the `.proto` files.

use rusd::Member;
use tonic::transport::Endpoint;
use tonic_reflection::pb::{v1, v1alpha};

/// Lists the services at a URL. A macro, because each version has types of its own.
macro_rules! services {
    ($version:ident, $url:expr) => {{
        use $version::server_reflection_client::ServerReflectionClient;
        use $version::server_reflection_request::MessageRequest;
        use $version::server_reflection_response::MessageResponse;
        let endpoint = Endpoint::from_shared($url.to_owned()).expect("a URL");
        let mut client = ServerReflectionClient::new(endpoint.connect().await.expect("it listens"));
        let message_request = Some(MessageRequest::ListServices(String::new()));
        let request = $version::ServerReflectionRequest { message_request, host: String::new() };
        let call = client.server_reflection_info(tokio_stream::once(request)).await;
        let response = call.expect("it is served").into_inner().message().await;
        match response.expect("no error").and_then(|it| it.message_response) {
            Some(MessageResponse::ListServicesResponse(list)) => {
                Vec::from_iter(list.service.into_iter().map(|service| service.name))
            }
            other => panic!("{other:?}"),
        }
    }};
}

#[tokio::test(flavor = "multi_thread")]
async fn each_port_lists_its_own_services() {
    let directory = tempfile::tempdir().expect("a directory");
    let member = Member::builder(directory.path()).start().await.expect("it starts");
    let has = |names: Vec<String>| {
        ["etcdserverpb.KV", "rusd.peer."].map(|start| names.iter().any(|it| it.starts_with(start)))
    };
    assert_eq!(has(services!(v1, member.client_url())), [true, false]);
    assert_eq!(has(services!(v1alpha, member.client_url())), [true, false]);
    assert_eq!(has(services!(v1, member.peer_url())), [false, true]);
    member.shutdown().await.expect("it stops");
}
