//! The few IPMI commands that power control needs, independent of the client: the requests, the meaning of the answers,
//! and the meaning of error codes.

use std::time::Duration;

use async_trait::async_trait;
use pvc_coordinator::core::power::{Permit, PowerError, PowerState};
use pvc_model::bmc;

/// An IPMI request: network function, command, data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub netfn: u8,
    pub command: u8,
    pub data: &'static [u8],
}

const CHASSIS: u8 = 0x00;
pub(super) const APP: u8 = 0x06;

const GET_STATUS: Request = Request { netfn: CHASSIS, command: 0x01, data: &[] };
const POWER_DOWN: Request = Request { netfn: CHASSIS, command: 0x02, data: &[0] };
const POWER_UP: Request = Request { netfn: CHASSIS, command: 0x02, data: &[1] };
const GET_SYSTEM_GUID: Request = Request { netfn: APP, command: 0x37, data: &[] };

/// The communication with one BMC. Sessions are opened when they are needed.
#[async_trait]
pub(super) trait IpmiTransport: Send {
    /// host:port of the BMC, for messages.
    fn address(&self) -> &str;

    /// Sends a request until it is answered, or until this client gives up.
    async fn ask(&mut self, request: Request) -> Result<Vec<u8>, TransportError>;

    /// Closes the session, if there is one. Small BMCs support only a few.
    async fn close(&mut self) {}
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TransportError {
    /// The BMC refused it with this completion code.
    Completion(u8),
    /// There was no session, or it broke.
    Power(PowerError),
}

impl TransportError {
    /// Whether the same request may succeed a moment later.
    pub fn passes(&self) -> bool {
        match self {
            // The BMC is busy, had an internal timeout, or is starting.
            TransportError::Completion(code) => matches!(code, 0xc0 | 0xc3 | 0xce | 0xd2),
            TransportError::Power(error) => {
                matches!(error, PowerError::Unreachable { .. } | PowerError::Timeout { .. })
            }
        }
    }

    pub fn at(self, address: &str) -> PowerError {
        match self {
            TransportError::Power(error) => error,
            TransportError::Completion(code) => {
                PowerError::Refused { address: address.to_owned(), detail: completion(code) }
            }
        }
    }
}

/// Whether the host has power.
pub(super) async fn status(transport: &mut dyn IpmiTransport) -> Result<PowerState, TransportError> {
    let answer = transport.ask(GET_STATUS).await?;
    let Some(state) = answer.first() else {
        let detail = "its answer about the power is empty".to_owned();
        return Err(TransportError::Power(PowerError::NotSpoken {
            address: transport.address().to_owned(),
            detail,
        }));
    };
    Ok(if state & 1 == 1 { PowerState::On } else { PowerState::Off })
}

/// Sends the command to change the power. If it is accepted, that does not prove that the power has changed.
pub(super) async fn order(transport: &mut dyn IpmiTransport, to: PowerState) -> Result<(), TransportError> {
    let request = match to {
        PowerState::Off => POWER_DOWN,
        PowerState::On => POWER_UP,
    };
    transport.ask(request).await.map(drop)
}

/// The system GUID. Empty: this BMC does not have one.
pub(super) async fn identity(transport: &mut dyn IpmiTransport) -> Result<String, TransportError> {
    match transport.ask(GET_SYSTEM_GUID).await {
        Ok(answer) => Ok(<[u8; 16]>::try_from(&answer[..]).map(bmc::identity).unwrap_or_default()),
        // The BMC does not know the command, or has no GUID.
        Err(TransportError::Completion(0xc1 | 0xc2 | 0xcb | 0xcc | 0xd6)) => Ok(String::new()),
        Err(error) => Err(error),
    }
}

fn completion(code: u8) -> String {
    let meaning = match code {
        0xc0 => "it is busy",
        0xc1 | 0xc2 => "it does not know the command",
        0xc3 => "it had an internal timeout",
        0xc4 => "it is out of space",
        0xcc => "it does not accept this value",
        0xd2 => "it is starting",
        0xd4 => "the user may not do that: it needs the privilege OPERATOR",
        0xd5 => "it can't do this in its present state",
        0xd6 => "the command is disabled there",
        _ => "it gives no known reason",
    };
    format!("{meaning} (completion code {code:#04x})")
}

/// Time limits for a change of the power.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Between two checks of the power state.
    pub look: Duration,
    /// A command that has had no effect after this time is repeated, because some BMCs lose commands.
    pub again: Duration,
    /// After this time the change has failed.
    pub read_back: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            look: Duration::from_millis(100),
            again: Duration::from_secs(3),
            read_back: Duration::from_secs(12),
        }
    }
}

/// Changes the power, and checks until the BMC reports the wanted state. `before`: the present state.
pub(super) async fn switch(
    transport: &mut dyn IpmiTransport,
    before: PowerState,
    to: PowerState,
    limits: Limits,
    permit: Permit<'_>,
) -> Result<(), PowerError> {
    let begun = tokio::time::Instant::now();
    let mut ordered = None;
    let mut was_sent = false;
    let mut trouble = None;
    let mut reads = before;
    while reads != to {
        if begun.elapsed() >= limits.read_back {
            let address = transport.address().to_owned();
            let silent = trouble.map(|error: TransportError| error.at(&address));
            return Err(silent.unwrap_or(PowerError::NotReadBack {
                address,
                reads,
                after: limits.read_back,
            }));
        }
        let permitted = permit();
        // An order that was sent may still take effect, even without an answer.
        if !permitted && !was_sent {
            return Err(PowerError::Withdrawn);
        }
        let due = permitted && ordered.is_none_or(|at: tokio::time::Instant| at.elapsed() >= limits.again);
        was_sent |= due;
        let looked = async {
            if due {
                order(transport, to).await?;
                ordered = Some(tokio::time::Instant::now());
            } else {
                tokio::time::sleep(limits.look).await;
            }
            status(transport).await
        };
        match looked.await {
            Ok(state) => {
                reads = state;
                trouble = None;
            }
            Err(error) if error.passes() => {
                trouble = Some(error);
                tokio::time::sleep(limits.look).await;
            }
            Err(error) => return Err(error.at(transport.address())),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Answers status requests from a list, whose last entry is repeated for ever, and accepts every command.
    struct Scripted {
        status: VecDeque<Result<Vec<u8>, TransportError>>,
        order: Result<Vec<u8>, TransportError>,
        guid: Result<Vec<u8>, TransportError>,
        orders: Vec<u8>,
    }

    #[async_trait]
    impl IpmiTransport for Scripted {
        fn address(&self) -> &str {
            "b1:623"
        }

        async fn ask(&mut self, request: Request) -> Result<Vec<u8>, TransportError> {
            if request == GET_SYSTEM_GUID {
                return self.guid.clone();
            }
            if request == GET_STATUS {
                let next = if self.status.len() > 1 { self.status.pop_front() } else { None };
                return next.unwrap_or_else(|| self.status[0].clone());
            }
            self.orders.push(request.data[0]);
            self.order.clone()
        }
    }

    fn scripted(status: &[Result<&[u8], TransportError>]) -> Scripted {
        let status = status.iter().map(|answer| answer.clone().map(<[u8]>::to_vec)).collect();
        Scripted { status, order: Ok(vec![]), guid: Ok(vec![]), orders: vec![] }
    }

    fn silent() -> TransportError {
        TransportError::Power(PowerError::Unreachable { address: "b1:623".into() })
    }

    const ON: Result<&[u8], TransportError> = Ok(&[0x21, 0, 0x40]);
    const OFF: Result<&[u8], TransportError> = Ok(&[0x20, 0, 0x40]);

    #[tokio::test(start_paused = true)]
    async fn it_is_off_when_it_reads_so_and_not_before() {
        let mut transport = scripted(&[ON, ON, Err(silent()), ON, OFF]);
        switch(&mut transport, PowerState::On, PowerState::Off, Limits::default(), &|| true)
            .await
            .expect("off");
        assert_eq!(transport.status.len(), 1, "it has looked until it read off");
        assert_eq!(transport.orders, [0]);

        let mut transport = scripted(&[OFF]);
        switch(&mut transport, PowerState::Off, PowerState::Off, Limits::default(), &|| true)
            .await
            .expect("off already");
        assert_eq!(transport.orders, [] as [u8; 0], "nothing was ordered");
    }

    #[tokio::test(start_paused = true)]
    async fn a_bmc_that_takes_the_order_and_does_nothing_has_failed() {
        let begun = tokio::time::Instant::now();
        let mut transport = scripted(&[ON]);
        let error = switch(&mut transport, PowerState::On, PowerState::Off, Limits::default(), &|| true)
            .await
            .unwrap_err();
        assert!(matches!(error, PowerError::NotReadBack { reads: PowerState::On, .. }), "{error}");
        assert!(begun.elapsed() < Duration::from_secs(14));
        assert_eq!(transport.orders.len(), 4, "it was ordered again and again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_bmc_that_falls_silent_after_the_order_has_not_read_off() {
        let mut transport = scripted(&[ON, Err(silent())]);
        let error = switch(&mut transport, PowerState::On, PowerState::Off, Limits::default(), &|| true)
            .await
            .unwrap_err();
        assert!(matches!(error, PowerError::Unreachable { .. }), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_that_stands_ends_it_and_one_that_passes_does_not() {
        let mut transport = scripted(&[ON]);
        transport.order = Err(TransportError::Completion(0xd4));
        let error = switch(&mut transport, PowerState::On, PowerState::Off, Limits::default(), &|| true)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("needs the privilege OPERATOR"), "{error}");
        assert_eq!(transport.orders.len(), 1);
        transport.order = Err(TransportError::Completion(0xc0));
        let error = switch(&mut transport, PowerState::On, PowerState::Off, Limits::default(), &|| true)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("it is busy (completion code 0xc0)"), "{error}");
        assert!(transport.orders.len() > 10, "it was ordered until the time was over");
    }

    #[tokio::test(start_paused = true)]
    async fn no_order_is_sent_or_repeated_without_a_permit() {
        let mut transport = scripted(&[ON]);
        let refused =
            switch(&mut transport, PowerState::On, PowerState::Off, Limits::default(), &|| false).await;
        assert_eq!(refused, Err(PowerError::Withdrawn));
        assert!(transport.orders.is_empty());
        let begun = tokio::time::Instant::now();
        let permit = || begun.elapsed() < Duration::from_secs(1);
        let ended = switch(&mut transport, PowerState::On, PowerState::Off, Limits::default(), &permit).await;
        assert!(
            matches!(ended, Err(PowerError::NotReadBack { .. })),
            "it waits for the first order: {ended:?}"
        );
        assert_eq!(transport.orders.len(), 1);
    }

    #[tokio::test]
    async fn a_guid_is_told_where_there_is_one() {
        let mut transport = scripted(&[ON]);
        transport.guid = Ok((0x10..0x20).collect());
        assert_eq!(identity(&mut transport).await.as_deref(), Ok("10111213-1415-1617-1819-1a1b1c1d1e1f"));
        for nothing in [Ok(vec![]), Ok(vec![0; 16]), Err(TransportError::Completion(0xc1))] {
            transport.guid = nothing;
            assert_eq!(identity(&mut transport).await.as_deref(), Ok(""));
        }
        transport.guid = Err(TransportError::Completion(0xd4));
        assert_eq!(identity(&mut transport).await, Err(TransportError::Completion(0xd4)));
        assert!(status(&mut scripted(&[Ok(&[])])).await.is_err());
    }
}
