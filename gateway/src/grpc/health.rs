//! `grpc.health.v1.Health`: the truth of `GET /readyz` for those who ask by gRPC.

use super::store::wire::kv_store_server::SERVICE_NAME;
use crate::pool::Pool;
use shards::wire::Value;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// Between two looks for somebody who watches.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Whether clients are served.
pub(super) struct Wellbeing(pub(super) Pool);

async fn look(shards: &Pool) -> HealthCheckResponse {
    let is_well = matches!(shards.ask_as_gateway(&["GATEWAY", "STATE"]).await, Ok(Value::Status(state)) if state == "OK");
    let status = if is_well { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status as i32 }
}

fn is_known(request: &Request<HealthCheckRequest>) -> bool {
    ["", SERVICE_NAME].contains(&request.get_ref().service.as_str())
}

#[tonic::async_trait]
impl Health for Wellbeing {
    type WatchStream = ReceiverStream<Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !is_known(&request) {
            return Err(Status::not_found("there is no such service"));
        }
        Ok(Response::new(look(&self.0).await))
    }

    /// Says how it is, and again whenever that changes. A service that does not exist may come.
    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (tell, told) = mpsc::channel(1);
        let (shards, is_known) = (self.0.clone(), is_known(&request));
        tokio::spawn(async move {
            let mut last = None;
            while !tell.is_closed() {
                let now = if is_known { look(&shards).await } else { HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 } };
                if last.as_ref() != Some(&now) && tell.send(Ok(now)).await.is_err() {
                    return;
                }
                last = Some(now);
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(told)))
    }
}
