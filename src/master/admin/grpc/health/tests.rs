//! The health service of two real masters on loopback.

use super::v1::health_client::HealthClient;
use super::*;
use crate::Master;
use crate::admin::AdminServer;
use crate::testing::{self, ANY, Dir};
use tonic::transport::Channel;
use tonic::{Code, Streaming};

struct Node {
    master: Master,
    grpc: AdminServer,
    probe: HealthClient<Channel>,
}

impl Node {
    async fn start(disk: Arc<dyn seam::Disk>, listen: &str, join: Vec<String>) -> Node {
        let (master, grpc) = testing::start(disk, listen, join).await;
        let probe = HealthClient::connect(format!("http://{}", grpc.local_addr())).await.unwrap();
        Node { master, grpc, probe }
    }

    async fn check(&mut self, service: &str) -> Result<ServingStatus, Code> {
        let checked = self.probe.check(HealthCheckRequest { service: service.to_owned() }).await;
        checked.map(|response| response.into_inner().status()).map_err(|status| status.code())
    }

    async fn watch(&mut self, service: &str) -> Streaming<HealthCheckResponse> {
        let request = HealthCheckRequest { service: service.to_owned() };
        self.probe.watch(request).await.unwrap().into_inner()
    }

    async fn stop(self) {
        self.grpc.stop().await;
        self.master.stop().await;
    }
}

/// The next status that the server sends; `None` when it ends the stream.
async fn next(watched: &mut Streaming<HealthCheckResponse>) -> Option<ServingStatus> {
    let next = tokio::time::timeout(Duration::from_secs(20), watched.message()).await;
    next.expect("a change, or the end of the stream").unwrap().map(|response| response.status())
}

/// Waits for a change to `wanted`.
async fn becomes(watched: &mut Streaming<HealthCheckResponse>, wanted: ServingStatus) {
    while next(watched).await.expect("the server is up") != wanted {}
}

#[tokio::test]
async fn the_status_is_serving_while_a_majority_runs() {
    let dir = Dir::new("health");
    let disk: Arc<dyn seam::Disk> = dir.disk("one");
    testing::format_first(&disk);

    let mut first = Node::start(disk, ANY, vec![]).await;
    becomes(&mut first.watch("").await, ServingStatus::Serving).await;
    assert_eq!(first.check("").await, Ok(ServingStatus::Serving));
    assert_eq!(first.check("mooseng.v1.Admin").await, Ok(ServingStatus::Serving));
    assert_eq!(first.check("mooseng.v1.Other").await, Err(Code::NotFound));
    let mut unknown = first.watch("mooseng.v1.Other").await;
    assert_eq!(next(&mut unknown).await, Some(ServingStatus::ServiceUnknown));

    let first_address = first.master.address();
    let mut second = Node::start(dir.disk("two"), ANY, vec![first_address.clone()]).await;
    let request = pb::AddMasterRequest { address: second.master.address() };
    first.master.admin().change(Call::AddMaster(request)).await.unwrap();
    let mut watched = second.watch("mooseng.v1.Admin").await;
    becomes(&mut watched, ServingStatus::Serving).await;

    // One master of two is no majority.
    let began = seam::now();
    first.grpc.stop().await;
    assert!(
        seam::now().since(began) < Duration::from_millis(900),
        "an open watch does not delay the stop"
    );
    assert_eq!(next(&mut unknown).await, None);
    first.master.stop().await;
    becomes(&mut watched, ServingStatus::NotServing).await;
    assert_eq!(second.check("").await, Ok(ServingStatus::NotServing));
    let first = Node::start(dir.disk("one"), &first_address, vec![]).await;
    becomes(&mut watched, ServingStatus::Serving).await;
    second.stop().await;
    first.stop().await;
}
