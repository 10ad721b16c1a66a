// SPDX-License-Identifier: Apache-2.0
//! Finds the tenant that a request names.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use corqtt_codec::namespace;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa::openapi::path::{Parameter, ParameterIn};

use super::error::Failure;
use super::extract::Params;
use super::scope::Scope;
use super::sources::Sources;

/// How the 404 for an unknown tenant begins. `corqtt ctl`, also that of another release, tells it from an unknown route by this.
pub const NO_TENANT: &str = "there is no tenant";
/// What precedes the name in a note on a tenant. `corqtt ctl`, also that of another release, selects the notes by this.
pub const TENANT_NOTE_PREFIX: &str = "the tenant ";

impl Sources {
    /// Whether a receiver belongs to the request's tenant. A request without one has them all.
    pub(crate) fn has_receiver(&self, receiver: &str) -> bool {
        let tenant = self.tenant_of_receiver(receiver).flatten();
        self.scope.covers(tenant.as_deref())
    }

    /// The key `tenant` of `bridge/NAME`, `sink/NAME` or `webhook/NAME`. `None`: the settings have no such receiver.
    pub(crate) fn tenant_of_receiver(&self, receiver: &str) -> Option<Option<String>> {
        let settings = self.settings.borrow();
        let (blocks, name) = match receiver.split_once('/') {
            Some(("bridge", name)) => (&settings["mqtt"]["bridges"], name),
            Some(("sink", name)) => (&settings["sinks"], name),
            Some(("webhook", name)) => (&settings["events"]["webhooks"], name),
            _ => return None,
        };
        let block = blocks
            .as_array()?
            .iter()
            .find(|block| block["name"] == name)?;
        Some(
            block["tenant"]
                .as_str()
                .filter(|name| !name.is_empty())
                .map(str::to_owned),
        )
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let wrong =
        || Failure::bad_request(format!("the tenant is not valid: {}", namespace::NAME_RULE));
    namespace::is_name(name).then_some(()).ok_or_else(wrong)
}

pub(crate) fn no_tenant(name: &str) -> Failure {
    Failure::not_found(format!(
        "{NO_TENANT} {name}; GET /api/v1/tenants lists them"
    ))
}

/// Enters the tenant of this name. An empty name is refused, since it may be a script's unset variable.
pub(crate) fn enter(sources: &Arc<Sources>, name: Option<&str>) -> Result<Arc<Sources>, Failure> {
    let Some(name) = name else {
        return Ok(sources.clone());
    };
    check_name(name)?;
    let tenant = sources
        .api
        .tenants()
        .and_then(|all| all.named(name))
        .ok_or_else(|| no_tenant(name))?;
    Ok(sources.with_scope(Scope::of(tenant.namespace())))
}

#[derive(Deserialize, IntoParams)]
pub(super) struct Named {
    /// The tenant whose clients and topics are meant; by default, those without a tenant.
    pub(super) tenant: Option<String>,
}

/// The sources, in the scope of the tenant that the request names.
#[derive(Clone)]
pub(crate) struct Scoped(pub(crate) Arc<Sources>);

impl FromRequestParts<Arc<Sources>> for Scoped {
    type Rejection = Failure;

    async fn from_request_parts(
        parts: &mut Parts,
        sources: &Arc<Sources>,
    ) -> Result<Self, Failure> {
        if let Some(confined) = parts.extensions.remove() {
            return Ok(confined);
        }
        let Params(Named { tenant }) = Params::from_request_parts(parts, sources).await?;
        enter(sources, tenant.as_deref()).map(Self)
    }
}

impl IntoParams for Scoped {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        Named::into_params(|| Some(ParameterIn::Query))
    }
}
