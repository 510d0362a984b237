//! How restic names, compresses and encrypts data.

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::AeadInPlace as _;
use ring::digest::SHA256;
use ring::rand::{SecureRandom as _, SystemRandom};
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

const NONCE_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
const KEY_BYTES: usize = 64;
const COMPRESSION_LEVEL: i32 = 1;
/// The first byte of a file with compressed JSON.
const COMPRESSED: u8 = 2;

pub fn id_of(data: &[u8]) -> Id {
    Id::new(ring::digest::digest(&SHA256, data).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

pub fn bytes_of(id: Id) -> [u8; 32] {
    let mut bytes = [0; 32];
    hex::decode_to_slice(id.to_hex().as_str(), &mut bytes).expect("64 hexadecimal digits");
    bytes
}

fn compress(plain: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(plain, COMPRESSION_LEVEL).expect("memory can be compressed")
}

pub struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub fn new(key: &MasterKey) -> Option<Self> {
        let key = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        (key.len() == KEY_BYTES).then(|| Cipher(Aes256CtrPoly1305Aes::new(key[..].into())))
    }

    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::with_capacity(NONCE_BYTES + plain.len() + TAG_BYTES);
        sealed.resize(NONCE_BYTES, 0);
        SystemRandom::new().fill(&mut sealed).expect("the kernel has random numbers");
        sealed.extend_from_slice(plain);
        let (nonce, body) = sealed.split_at_mut(NONCE_BYTES);
        let tag =
            self.0.encrypt_in_place_detached((&*nonce).into(), &[], body).expect("a blob is small enough");
        sealed.extend(tag);
        sealed
    }

    /// None: it is damaged.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_at_checked(NONCE_BYTES)?;
        let (body, tag) = rest.split_at_checked(rest.len().checked_sub(TAG_BYTES)?)?;
        let mut plain = body.to_vec();
        self.0.decrypt_in_place_detached(nonce.into(), &[], &mut plain, tag.into()).ok()?;
        Some(plain)
    }

    pub fn seal_blob(&self, plain: &[u8]) -> Vec<u8> {
        self.seal(&compress(plain))
    }

    /// What [`Cipher::seal_blob`] has sealed, if its hash is not known.
    pub fn open_compressed(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        zstd::decode_all(&self.open(sealed)?[..]).ok()
    }

    /// `plain_bytes` is 0 if it is not compressed. None: it is damaged.
    pub fn open_blob(&self, id: Id, sealed: &[u8], plain_bytes: u32) -> Option<Vec<u8>> {
        let mut plain = self.open(sealed)?;
        if plain_bytes > 0 {
            plain = zstd::bulk::decompress(&plain, plain_bytes as usize).ok()?;
        }
        (id_of(&plain) == id).then_some(plain)
    }

    pub fn seal_json(&self, value: &impl Serialize) -> Vec<u8> {
        let json = serde_json::to_vec(value).expect("texts and numbers");
        self.seal(&[&[COMPRESSED][..], &compress(&json)].concat())
    }

    /// None: it is damaged.
    pub fn open_json<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        let plain = self.open(sealed)?;
        match plain.split_first()? {
            (&COMPRESSED, compressed) => serde_json::from_slice(&zstd::decode_all(compressed).ok()?).ok(),
            _ => serde_json::from_slice(&plain).ok(),
        }
    }
}
