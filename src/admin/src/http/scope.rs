// SPDX-License-Identifier: Apache-2.0
//! The tenant that a request names, and the translation between its clients' names and the broker's.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use corqtt_codec::namespace;
use corqtt_port::inspect::Search;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa::openapi::path::{Parameter, ParameterIn};

use super::error::Failure;
use super::extract::Params;
use super::sources::Sources;

/// A tenant's namespace. The default stands for the clients without a tenant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope(Option<Arc<str>>);

impl Scope {
    pub(crate) fn of(namespace: &str) -> Self {
        Self(Some(namespace.into()))
    }

    pub(crate) fn namespace(&self) -> Option<&str> {
        self.0.as_deref()
    }

    pub(crate) fn tenant(&self) -> Option<&str> {
        self.namespace().map(namespace::tenant)
    }

    pub(crate) fn search(&self, text: &str) -> Search {
        Search::new(text).within(self.0.clone())
    }

    /// The qualified form of a client id.
    pub(crate) fn id(&self, id: &str) -> Arc<str> {
        self.namespace()
            .map_or_else(|| id.into(), |of| namespace::qualify_id(of, id).into())
    }

    /// The qualified form of a topic or filter.
    pub(crate) fn subject(&self, subject: &str) -> Result<Box<str>, Failure> {
        let Some(of) = self.namespace() else {
            return Ok(subject.into());
        };
        let qualified = Some(namespace::qualify(of, subject))
            .filter(|text| text.len() <= usize::from(u16::MAX));
        qualified
            .map(Into::into)
            .ok_or_else(|| Failure::bad_request("the topic is too long for a tenant"))
    }

    /// A topic or filter as the clients in this scope write it.
    pub(crate) fn written(&self, subject: &str) -> String {
        namespace::written(self.namespace(), subject).into_owned()
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let wrong =
        || Failure::bad_request(format!("the tenant is not valid: {}", namespace::NAME_RULE));
    namespace::is_name(name).then_some(()).ok_or_else(wrong)
}

pub(crate) fn no_tenant(name: &str) -> Failure {
    Failure::not_found(format!(
        "there is no tenant {name}; GET /api/v1/tenants lists them"
    ))
}

/// Enters the tenant that a query or a body names. An empty name is refused, since it may be a script's unset variable.
pub(crate) fn enter(sources: Arc<Sources>, name: Option<&str>) -> Result<Arc<Sources>, Failure> {
    let Some(name) = name else { return Ok(sources) };
    check_name(name)?;
    if sources.scope.tenant().is_some_and(|other| other != name) {
        return Err(Failure::bad_request(
            "the query and the body name different tenants",
        ));
    }
    let tenant = sources
        .api
        .tenants()
        .and_then(|all| all.named(name))
        .ok_or_else(|| no_tenant(name))?;
    Ok(sources.within(Scope::of(tenant.namespace())))
}

#[derive(Deserialize, IntoParams)]
struct Named {
    /// The tenant whose clients and topics are meant; by default, those without a tenant.
    tenant: Option<String>,
}

/// The sources, in the scope of the parameter `tenant`.
pub(crate) struct Scoped(pub(crate) Arc<Sources>);

impl FromRequestParts<Arc<Sources>> for Scoped {
    type Rejection = Failure;

    async fn from_request_parts(
        parts: &mut Parts,
        sources: &Arc<Sources>,
    ) -> Result<Self, Failure> {
        let Params(Named { tenant }) = Params::from_request_parts(parts, sources).await?;
        enter(sources.clone(), tenant.as_deref()).map(Self)
    }
}

impl IntoParams for Scoped {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        Named::into_params(|| Some(ParameterIn::Query))
    }
}
