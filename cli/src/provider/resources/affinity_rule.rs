//! `pvc_affinity_rule`.

use pvc_proto::call::Reflected as _;
use pvc_proto::v1::{
    CreateRuleRequest, DeleteRuleRequest, GetRuleRequest, Rule, RuleSpec, UpdateRuleRequest,
};
use serde_json::{Value, json};

use super::{Change, Resource};
use crate::call::request_id;
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::messages::{mask, message, shown};
use crate::provider::protocol::Diagnostic;
use crate::provider::schema::{Attribute, Type, attributes};
use crate::provider::value::text;

pub(super) struct Rules;

fn name(state: &Value) -> String {
    text(&state["name"]).to_owned()
}

/// A rule moves no VM that runs already.
fn warn_if_broken(rule: &Rule, change: &mut Change) {
    if !rule.broken_by.is_empty() {
        let summary =
            format!("affinity/{} is broken by {}", name(&change.planned), rule.broken_by.join(", "));
        change.diagnostics.push(Diagnostic::warning(summary, "To repair this: pvc cluster balance"));
    }
}

#[tonic::async_trait(?Send)]
impl Resource for Rules {
    fn attributes(&self) -> Vec<Attribute> {
        let name = Attribute::new("name", Type::Text, "The rule's name.").required().replacing();
        let fields = attributes(&RuleSpec::described());
        fields
            .map(|field| if field.name == "kind" { field.required() } else { field })
            .chain([name])
            .collect()
    }

    async fn read(&self, api: &Api, state: &Value) -> Result<Option<Value>, Failure> {
        let rule = api.get(GetRuleRequest { name: name(state), consistency: 0 }).await?;
        Ok(rule.map(|rule| {
            shown(&rule.spec.unwrap_or_default(), json!({ "name": rule.meta.unwrap_or_default().name }))
        }))
    }

    async fn plan(&self, _api: Option<&Api>, change: &mut Change) -> Result<(), Failure> {
        message::<RuleSpec>(&change.planned, &[]).map(drop)
    }

    async fn create(&self, api: &Api, change: &mut Change) -> Result<(), Failure> {
        let spec = Some(message(&change.planned, &[])?);
        let rule = api
            .call(CreateRuleRequest { name: name(&change.planned), spec, request_id: request_id() })
            .await?;
        change.is_created = true;
        warn_if_broken(&rule, change);
        Ok(())
    }

    async fn update(&self, api: &Api, change: &mut Change) -> Result<(), Failure> {
        let spec = Some(message(&change.planned, &[])?);
        let request = UpdateRuleRequest {
            update_mask: Some(mask::<RuleSpec>(|attribute| change.changes(attribute))),
            name: name(&change.planned),
            spec,
            expected_revision: 0,
            request_id: request_id(),
        };
        warn_if_broken(&api.call(request).await?, change);
        Ok(())
    }

    async fn delete(&self, api: &Api, state: &mut Value) -> Result<(), Failure> {
        api.get(DeleteRuleRequest { name: name(state), expected_revision: 0, request_id: request_id() })
            .await
            .map(drop)
    }
}
