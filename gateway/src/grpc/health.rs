//! `grpc.health.v1.Health`, the gRPC equivalent of `GET /readyz`.

use super::store::protobuf::kv_store_server::SERVICE_NAME;
use crate::pool::Pool;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use wire::Value;

/// Polling interval for `Watch`.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The health service.
pub(super) struct HealthService(pub(super) Pool);

async fn look(pool: &Pool) -> HealthCheckResponse {
    let is_well = matches!(
        pool.ask_as_gateway(&["GATEWAY", "STATE"]).await,
        Ok(Value::Status(state)) if state == "OK"
    );
    let status = if is_well {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    HealthCheckResponse {
        status: status as i32,
    }
}

fn is_known(request: &Request<HealthCheckRequest>) -> bool {
    ["", SERVICE_NAME].contains(&request.get_ref().service.as_str())
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = ReceiverStream<Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if !is_known(&request) {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(look(&self.0).await))
    }

    /// Streams the status and each change. The protocol keeps the stream open for an unknown
    /// service.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (sender, receiver) = mpsc::channel(1);
        let pool = self.0.clone();
        let is_known = is_known(&request);
        tokio::spawn(async move {
            let mut last = None;
            while !sender.is_closed() {
                let now = if is_known {
                    look(&pool).await
                } else {
                    HealthCheckResponse {
                        status: ServingStatus::ServiceUnknown as i32,
                    }
                };
                if last.as_ref() != Some(&now) && sender.send(Ok(now)).await.is_err() {
                    return;
                }
                last = Some(now);
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
