//! A BMC that accepts only cipher suite 17 (RAKP-HMAC-SHA256, HMAC-SHA256-128, AES-CBC-128), as OpenBMC does. `ipmi_sim` lacks that
//! suite, so this is a small model of IPMI 2.0, section 13. The real ipmitool checks each of its hashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aes::cipher::block_padding::NoPadding;
use aes::cipher::{BlockModeDecrypt as _, BlockModeEncrypt as _, KeyIvInit as _};
use pvc_coordinator::core::power::{Power, PowerError, PowerState};
use pvc_model::bmc::BmcAdapter;
use ring::hmac;
use tokio::net::UdpSocket;

use super::ipmi_sim::{Lab, PASSWORD, USER};

const RMCP: [u8; 4] = [6, 0, 0xff, 7];
const RMCP_PLUS: u8 = 6;
const SESSION: [u8; 4] = *b"sess";
const RANDOM: [u8; 16] = [17; 16];
const GUID: [u8; 16] = [9; 16];

fn mac(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat()).as_ref().to_vec()
}

fn checksummed(bytes: &[u8]) -> Vec<u8> {
    [bytes, &[bytes.iter().fold(0u8, |sum, byte| sum.wrapping_sub(*byte))]].concat()
}

/// It has one session at a time.
#[derive(Default)]
struct Bmc {
    is_off: Arc<AtomicBool>,
    is_read_only: bool,
    client: Vec<u8>,
    client_random: Vec<u8>,
    key: Vec<u8>,
    sequence: u32,
}

impl Bmc {
    fn answer(&mut self, packet: &[u8]) -> Option<Vec<u8>> {
        if packet[3] != RMCP[3] {
            return None;
        }
        if packet[4] != RMCP_PLUS {
            let message = self.command(packet.get(14..14 + usize::from(packet[13]))?);
            return Some([&RMCP[..], &[0; 9], &[message.len() as u8], &message].concat());
        }
        let body = &packet[16..16 + usize::from(u16::from_le_bytes([packet[14], packet[15]]))];
        let kind = packet[5] & 0x3f;
        if kind == 0 {
            return self.in_session(packet, body);
        }
        let (status, rest) = self.handshake(kind, body)?;
        let body =
            [&[body[0], status, if kind == 0x10 { body[1] } else { 0 }, 0][..], &self.client, &rest].concat();
        Some([&RMCP[..], &[RMCP_PLUS, kind + 1], &[0; 8], &(body.len() as u16).to_le_bytes(), &body].concat())
    }

    /// Open Session, RAKP 1 and RAKP 3. Returns the status code, and what follows the client's session ID.
    fn handshake(&mut self, kind: u8, body: &[u8]) -> Option<(u8, Vec<u8>)> {
        const NO_CIPHER_SUITE_MATCH: u8 = 0x11;
        Some(match kind {
            0x10 => {
                self.client = body[4..8].to_vec();
                let is_17 = [body[12], body[20], body[28]] == [3, 4, 1];
                (if is_17 { 0 } else { NO_CIPHER_SUITE_MATCH }, [&SESSION[..], &body[8..32]].concat())
            }
            0x12 => {
                let (password, user) = (PASSWORD.as_bytes(), [&body[24..25], &body[27..]].concat());
                self.client_random = body[8..24].to_vec();
                self.key = mac(password, &[&self.client_random, &RANDOM, &user]);
                let proof =
                    mac(password, &[&self.client, &SESSION, &self.client_random, &RANDOM, &GUID, &user]);
                (0, [&RANDOM[..], &GUID, &proof].concat())
            }
            0x14 if body[1] == 0 => {
                (0, mac(&self.key, &[&self.client_random, &SESSION, &GUID])[..16].to_vec())
            }
            _ => return None,
        })
    }

    fn in_session(&mut self, packet: &[u8], body: &[u8]) -> Option<Vec<u8>> {
        let (signing, secret) = (mac(&self.key, &[&[1; 20]]), mac(&self.key, &[&[2; 20]]));
        let (signed, signature) = packet[4..].split_at(packet.len() - 20);
        (mac(&signing, &[signed])[..16] == *signature).then_some(())?;
        let mut request = body[16..].to_vec();
        cbc::Decryptor::<aes::Aes128>::new_from_slices(&secret[..16], &body[..16])
            .ok()?
            .decrypt_padded::<NoPadding>(&mut request)
            .ok()?;
        let mut message = self.command(&request[..request.len() - 1 - usize::from(*request.last()?)]);
        let padding = 15 - (message.len() % 16) as u8;
        message.extend((1..=padding).chain([padding]));
        let length = message.len();
        cbc::Encryptor::<aes::Aes128>::new_from_slices(&secret[..16], &RANDOM)
            .ok()?
            .encrypt_padded::<NoPadding>(&mut message, length)
            .ok()?;
        self.sequence += 1;
        let head = [
            &[RMCP_PLUS, 0xc0][..],
            &self.client,
            &self.sequence.to_le_bytes(),
            &(16 + length as u16).to_le_bytes(),
        ]
        .concat();
        let signed = [&head[..], &RANDOM, &message, &[0xff, 0xff, 2, 7]].concat();
        Some([&RMCP[..], &signed, &mac(&signing, &[&signed])[..16]].concat())
    }

    fn command(&self, request: &[u8]) -> Vec<u8> {
        let result = match (request[1] >> 2, request[5]) {
            (0, 1) => vec![0, u8::from(!self.is_off.load(Ordering::SeqCst)), 0, 0],
            (0, 2) => {
                self.is_off.store(request[6] == 0, Ordering::SeqCst);
                vec![0]
            }
            (6, 0x01) => vec![0; 16],
            (6, 0x37) => [&[0][..], &GUID].concat(),
            // The channel has IPMI 2.0, and no authentication of 1.5.
            (6, 0x38) => vec![0, 1, 0x80, 4, 2, 0, 0, 0, 0],
            // The privilege exceeds the limit of the user.
            (6, 0x3b) if self.is_read_only => vec![0x81],
            (6, 0x3b | 0x3c) => vec![0, request[6]],
            _ => vec![0xc1],
        };
        let body = [&[request[0], request[4], request[5]][..], &result].concat();
        [checksummed(&[request[3], request[1] + 4]), checksummed(&body)].concat()
    }
}

#[tokio::test]
async fn a_bmc_with_only_suite_17_is_powered_off() {
    let (socket, mut bmc, lab) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), Bmc::default(), Lab::new());
    let (address, is_off) = (socket.local_addr().unwrap().to_string(), bmc.is_off.clone());
    tokio::spawn(async move {
        let mut packet = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut packet).await {
            if let Some(answer) = bmc.answer(&packet[..length]) {
                socket.send_to(&answer, client).await.unwrap();
            }
        }
    });
    assert!(lab.power.status(&lab.access(&address, BmcAdapter::Native)).await.is_err());
    let wrong = lab.power.off(&lab.access_with(&address, BmcAdapter::Auto, USER, "another")).await;
    assert!(
        matches!(wrong, Err(PowerError::WrongPassword { .. })) && !is_off.load(Ordering::SeqCst),
        "{wrong:?}"
    );
    for adapter in [BmcAdapter::Auto, BmcAdapter::Ipmitool] {
        let access = lab.access(&address, adapter);
        lab.power.off(&access).await.expect("off");
        assert!(is_off.load(Ordering::SeqCst));
        lab.power.on(&access).await.expect("on");
        assert_eq!(lab.power.status(&access).await, Ok(PowerState::On));
    }
}

#[tokio::test]
async fn a_slow_login_is_not_repeated() {
    assert_eq!(status_after_slow_login(Bmc::default()).await, Ok(PowerState::On));
}

#[tokio::test]
async fn a_user_who_may_only_read_is_named() {
    let status = status_after_slow_login(Bmc { is_read_only: true, ..Bmc::default() }).await;
    assert!(matches!(status, Err(PowerError::ReadOnly { .. })), "{status:?}");
}

async fn status_after_slow_login(mut bmc: Bmc) -> Result<PowerState, PowerError> {
    const RAKP_1: [u8; 2] = [RMCP_PLUS, 0x12];
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let lab = Lab::new();
    let access = lab.access(&socket.local_addr().unwrap().to_string(), BmcAdapter::Ipmitool);
    let mut logins = 0;
    let serve = async {
        let mut packet = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut packet).await {
            if packet[4..6] == RAKP_1 {
                logins += 1;
                tokio::time::sleep(std::time::Duration::from_secs(2)).await;
            }
            if let Some(answer) = bmc.answer(&packet[..length]) {
                socket.send_to(&answer, client).await.unwrap();
            }
        }
    };
    let status = tokio::select! {
        status = lab.power.status(&access) => status,
        () = serve => panic!("the socket has failed"),
    };
    assert_eq!(logins, 1);
    status
}
