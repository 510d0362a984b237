//! Power control by Redfish. Only `PowerState: Off` of the enrolled system counts as off: an accepted request and `PoweringOff` do not.

use std::time::Duration;

use pvc_coordinator::core::power::{Permit, PowerError, PowerState};
use pvc_model::bmc::{self, Bmc, Wiring};
use pvc_model::written::clip;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::Target;
use super::https::{self, not_spoken};
use super::refusals::Refusals;

pub(super) const READ_BACK: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A request that has had no effect is repeated after this time.
const REPEAT_AFTER: Duration = Duration::from_secs(15);
const SYSTEMS_MAX: usize = 64;
const DETAIL_CHARS_MAX: usize = 200;

pub(super) struct Redfish<'a> {
    pub target: Target,
    pub bmc: &'a Bmc,
    pub refusals: &'a Refusals,
    /// The longest time for which a refused password is not sent again.
    pub pause_max: Duration,
}

struct System {
    path: String,
    identity: String,
    /// None: between on and off, or not reported.
    power: Option<PowerState>,
    reset: Option<String>,
}

impl System {
    fn of(path: &str, resource: &Value) -> Self {
        let uuid = resource["UUID"].as_str().and_then(|text| uuid::Uuid::parse_str(text).ok());
        System {
            path: path.to_owned(),
            identity: uuid.map(|uuid| bmc::identity(uuid.into_bytes())).unwrap_or_default(),
            power: match resource["PowerState"].as_str() {
                Some("On") => Some(PowerState::On),
                Some("Off") => Some(PowerState::Off),
                _ => None,
            },
            reset: resource["Actions"]["#ComputerSystem.Reset"]["target"].as_str().map(str::to_owned),
        }
    }
}

impl Redfish<'_> {
    pub async fn identity(&self) -> Result<String, PowerError> {
        Ok(self.find().await?.identity)
    }

    pub async fn status(&self) -> Result<PowerState, PowerError> {
        Ok(self.enrolled(self.find().await?)?.power.unwrap_or(PowerState::On))
    }

    pub async fn switch(&self, to: PowerState, permit: Permit<'_>) -> Result<(), PowerError> {
        let began = Instant::now();
        let mut system = self.enrolled(self.find().await?)?;
        let (mut next_request, mut failure) = (began, None);
        let mut may_take_effect = false;
        while system.power != Some(to) {
            if began.elapsed() >= READ_BACK {
                let (address, reads) = (self.target.address.clone(), system.power.unwrap_or(PowerState::On));
                return Err(failure.unwrap_or(PowerError::NotReadBack { address, reads, after: READ_BACK }));
            }
            let permitted = permit();
            if !permitted && !may_take_effect && system.power.is_some() {
                return Err(PowerError::Withdrawn);
            }
            if permitted && Instant::now() >= next_request {
                // BMCs also answer with an error if the power is already changing. So the state decides.
                failure = self.reset(&system, to).await.err();
                may_take_effect |=
                    !matches!(failure, Some(PowerError::Refused { .. } | PowerError::WrongPassword { .. }));
                next_request =
                    Instant::now() + if failure.is_some() { REPEAT_AFTER / 5 } else { REPEAT_AFTER };
            } else {
                sleep(POLL_INTERVAL).await;
            }
            match self.system(&system.path).await.and_then(|now| self.enrolled(now)) {
                Ok(now) => system = now,
                // It has just accepted this password.
                Err(error @ PowerError::WrongPassword { .. }) => failure = Some(error),
                Err(error) if error.is_wrong() => return Err(error),
                Err(error) => failure = Some(error),
            }
        }
        Ok(())
    }

    async fn reset(&self, system: &System, to: PowerState) -> Result<(), PowerError> {
        let missing = || not_spoken(&self.target.address, "its system has no action Reset".to_owned());
        let kind = if to == PowerState::Off { "ForceOff" } else { "On" };
        self.request(system.reset.as_ref().ok_or_else(missing)?, Some(&json!({"ResetType": kind})))
            .await
            .map(drop)
    }

    /// The only system, or among several the one with the stored identity.
    async fn find(&self) -> Result<System, PowerError> {
        let collection = self.request("/redfish/v1/Systems", None).await?;
        let members = collection["Members"].as_array().into_iter().flatten();
        let paths: Vec<&str> = members.filter_map(|member| member["@odata.id"].as_str()).collect();
        for path in paths.iter().take(SYSTEMS_MAX) {
            match self.system(path).await {
                only if paths.len() == 1 => return only,
                Ok(system) if bmc::wiring(&system.identity, &self.bmc.identity) == Wiring::Verified => {
                    return Ok(system);
                }
                Err(error) if error.is_wrong() => return Err(error),
                // Another blade may be broken.
                Ok(_) | Err(_) => {}
            }
        }
        let detail = format!("it has {} systems, and none with the node's UUID", paths.len());
        Err(not_spoken(&self.target.address, detail))
    }

    async fn system(&self, path: &str) -> Result<System, PowerError> {
        Ok(System::of(path, &self.request(path, None).await?))
    }

    fn enrolled(&self, system: System) -> Result<System, PowerError> {
        let expected = self.bmc.identity.clone();
        if expected.is_empty() || system.identity == expected {
            return Ok(system);
        }
        Err(PowerError::AnotherIdentity {
            address: self.target.address.clone(),
            expected,
            found: system.identity,
        })
    }

    async fn request(&self, path: &str, body: Option<&Value>) -> Result<Value, PowerError> {
        let (address, sealed) = (self.target.address.clone(), &self.bmc.password.0);
        if self.refusals.must_wait(sealed, self.pause_max) {
            return Err(PowerError::WrongPassword { address });
        }
        match https::request(&self.target, &self.bmc.tls_key, path, body).await? {
            (200..300, answer) => {
                self.refusals.forget(sealed);
                Ok(answer)
            }
            (401, _) => {
                self.refusals.record(sealed);
                Err(PowerError::WrongPassword { address })
            }
            // Unlike after a refusal, the request may have been carried out.
            (status @ (500 | 502 | 504), _) => Err(not_spoken(&address, format!("HTTP status {status}"))),
            (status, answer) => {
                let error = &answer["error"];
                let message =
                    error["@Message.ExtendedInfo"][0]["Message"].as_str().or(error["message"].as_str());
                let detail =
                    format!("HTTP status {status} {}", clip(message.unwrap_or_default(), DETAIL_CHARS_MAX));
                Err(PowerError::Refused { address, detail: detail.trim_end().to_owned() })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_state_off_is_off() {
        let power = |state: Value| System::of("/", &json!({"PowerState": state})).power;
        assert_eq!(power("Off".into()), Some(PowerState::Off));
        for state in ["PoweringOff".into(), "Paused".into(), "off".into(), Value::Null, false.into()] {
            assert_eq!(power(state), None);
        }
    }
}
