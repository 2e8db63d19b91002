//! `Authenticate`, and the identity behind each call.

use super::error::{Error, INVALID_TOKEN, IntoStatus};
use super::token::Tokens;
use crate::caller::{Caller, Proof, TlsInfo};
use crate::pool::{Pool, PoolError, TIMEOUT};
use crate::store::pb;
use crate::traces::parent_of;
use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use std::net::SocketAddr;
use tokio::time::Instant;
use tonic::Status;
use wire::Code;
use zeroize::Zeroizing;

const TOKEN_PREFIX: &str = "cwe_";

/// Issues tokens and identifies callers.
pub(super) struct Authenticator {
    pool: Pool,
    tokens: Tokens,
}

impl Authenticator {
    pub(super) fn new(pool: Pool, secret: Option<&[u8]>) -> Authenticator {
        Authenticator {
            tokens: Tokens::new(pool.clone(), secret),
            pool,
        }
    }

    /// Identifies the caller by a token from `Authenticate`, an API token, Basic credentials or a
    /// client certificate.
    pub(super) async fn caller(&self, parts: &Parts) -> Result<Caller, Status> {
        let proof = match metadata(parts, "token")?
            .or(metadata(parts, "authorization")?)
            .filter(|text| !text.is_empty())
        {
            None => parts
                .extensions
                .get::<TlsInfo>()
                .map_or(Proof::None, TlsInfo::proof),
            Some(text) => match text
                .trim_start_matches("Bearer ")
                .strip_prefix(TOKEN_PREFIX)
            {
                Some(token) => self
                    .tokens
                    .open(token)
                    .await
                    .map_err(IntoStatus::into_status)?
                    .ok_or_else(|| Status::unauthenticated(INVALID_TOKEN))?,
                None => Proof::read(text).unwrap_or_else(|| Proof::Token(text.to_owned().into())),
            },
        };
        caller_with(parts, proof)
    }

    /// Authentication is enabled if a call without credentials is refused.
    pub(super) async fn status(&self, parts: &Parts) -> Result<pb::AuthStatusResponse, Error> {
        match self.pool.user_name(&caller_with(parts, Proof::None)?).await {
            Err(error) if error.server_code() != Code::NoAuth => Err(error.into()),
            outcome => Ok(pb::AuthStatusResponse {
                header: None,
                enabled: outcome.is_err(),
            }),
        }
    }

    pub(super) async fn authenticate(
        &self,
        parts: &Parts,
        request: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, Error> {
        let user = request.name;
        let password = Zeroizing::new(request.password);
        let caller = caller_with(
            parts,
            Proof::Password {
                user: user.clone(),
                password: password.clone(),
            },
        )?;
        // A call without commands only logs in.
        match self.pool.ask_all::<&str, [&str; 0]>(&caller, &[]).await {
            Err(error) if error.server_code() == Code::WrongPass => Err(Status::invalid_argument(
                "etcdserver: authentication failed, invalid user ID or password",
            )
            .into()),
            Err(error) => Err(error.into()),
            Ok(_) => {
                let token = self.tokens.issue(&user, &password).await?;
                Ok(pb::AuthenticateResponse {
                    header: None,
                    token: format!("{TOKEN_PREFIX}{token}"),
                })
            }
        }
    }
}

fn caller_with(parts: &Parts, proof: Proof) -> Result<Caller, Status> {
    let ConnectInfo(origin) = *parts
        .extensions
        .get::<ConnectInfo<SocketAddr>>()
        .ok_or(PoolError::Odd)?;
    let namespace = metadata(parts, "namespace")?.unwrap_or("0").to_owned();
    let trace = metadata(parts, "traceparent")
        .ok()
        .flatten()
        .and_then(parent_of);
    Ok(Caller {
        origin,
        namespace,
        proof,
        trace,
        until: Instant::now() + TIMEOUT,
    })
}

fn metadata<'a>(parts: &'a Parts, name: &str) -> Result<Option<&'a str>, Status> {
    parts
        .headers
        .get(name)
        .map(|value| {
            value
                .to_str()
                .map_err(|_| Status::invalid_argument(format!("{name}: expected ASCII text")))
        })
        .transpose()
}
