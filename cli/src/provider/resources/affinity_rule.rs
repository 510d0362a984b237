//! `pvc_affinity_rule`.

use pvc_proto::call::Reflected as _;
use pvc_proto::v1::{CreateRuleRequest, DeleteRuleRequest, GetRuleRequest, RuleSpec, UpdateRuleRequest};
use serde_json::{Value, json};

use super::{Change, Resource};
use crate::call::request_id;
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::messages::{mask, message, shown};
use crate::provider::schema::{Attribute, Type, attributes};
use crate::provider::value::text;

pub(super) struct Rules;

fn name(state: &Value) -> String {
    text(&state["name"]).to_owned()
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
        api.call(CreateRuleRequest { name: name(&change.planned), spec, request_id: request_id() }).await?;
        change.is_created = true;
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
        api.call(request).await.map(drop)
    }

    async fn delete(&self, api: &Api, state: &mut Value) -> Result<(), Failure> {
        api.get(DeleteRuleRequest { name: name(state), expected_revision: 0, request_id: request_id() })
            .await
            .map(drop)
    }
}
