//! Hashes and checks passwords. Anybody may try one, so guessing is slow, and its cost for the leader is bounded: one
//! processor and 19 MiB. Names that do not exist are treated like those that do.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use parking_lot::Mutex;
use pvc_model::user::PASSWORD_CHARS;
use pvc_model::{Rejection, RejectionKind};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::shared::refuse;
use crate::status;

/// A name has this many tries at once, and gets one back after each [`TRY_EVERY`].
const TRIES: u32 = 5;
const TRY_EVERY: Duration = Duration::from_secs(30);
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Passwords {
    /// When a name has all its tries again. The key is a short hash of the name, which bounds the map.
    rested: Mutex<HashMap<u16, Instant>>,
    names: RandomState,
    processor: Arc<tokio::sync::Mutex<()>>,
}

impl Passwords {
    /// The hash of a new password.
    pub async fn hash(&self, password: String) -> Result<String, Status> {
        if !PASSWORD_CHARS.contains(&password.chars().count()) {
            let (least, most) = PASSWORD_CHARS.into_inner();
            let detail = format!("it must have {least} to {most} characters");
            return Err(refuse(Rejection::invalid("password-length", "password", detail)));
        }
        let hash = self.compute(move || Argon2::default().hash_password(password.as_bytes())).await?;
        hash.map(|hash| hash.to_string()).map_err(|_| status::internal("a password could not be hashed"))
    }

    /// Whether `password` has the hash `stored`. Without a hash it is wrong, and that takes equally long.
    pub async fn check(&self, name: &str, password: String, stored: Option<&str>) -> Result<bool, Status> {
        let key = self.names.hash_one(name) as u16;
        self.take_try(key)?;
        if password.chars().count() > *PASSWORD_CHARS.end() {
            return Ok(false);
        }
        let stored = stored.and_then(|text| PasswordHash::new(text).ok());
        let check = move || match stored {
            Some(stored) => Argon2::default().verify_password(password.as_bytes(), &stored).is_ok(),
            None => {
                std::hint::black_box(Argon2::default().hash_password(password.as_bytes()).ok());
                false
            }
        };
        let is_right = self.compute(check).await?;
        if is_right {
            self.rested.lock().remove(&key);
        }
        Ok(is_right)
    }

    fn take_try(&self, key: u16) -> Result<(), Status> {
        let now = Instant::now();
        let mut rested = self.rested.lock();
        let after = rested.get(&key).map_or(now, |then| now.max(*then)) + TRY_EVERY;
        if after > now + TRY_EVERY * TRIES {
            return Err(too_many("there were too many wrong passwords for this name"));
        }
        rested.insert(key, after);
        Ok(())
    }

    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let turn = timeout(QUEUE_TIMEOUT, Arc::clone(&self.processor).lock_owned()).await;
        let turn = turn.map_err(|_| too_many("too many people are signing in"))?;
        // The thread has the lock, because it runs on when the caller goes away.
        let done = tokio::task::spawn_blocking(move || (work(), turn).0).await;
        done.map_err(|_| status::stopping())
    }
}

fn too_many(detail: &str) -> Status {
    let help = format!("try again in {} seconds", TRY_EVERY.as_secs());
    refuse(Rejection::new(RejectionKind::Exhausted, "tries-at-most", "sign-in", detail).help(help))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn guessing_is_slowed_down_even_if_the_next_guess_is_right() {
        let passwords = Passwords::default();
        let hash = passwords.hash("correct horse".into()).await.unwrap();
        let guess = |text: &str| passwords.check("alice", text.into(), Some(&hash));
        for _ in 0..TRIES {
            assert!(!guess("wrong horse").await.unwrap());
        }
        assert_eq!(guess("correct horse").await.unwrap_err().code(), tonic::Code::ResourceExhausted);
        tokio::time::advance(TRY_EVERY).await;
        assert!(guess("correct horse").await.unwrap());
        assert!(!passwords.check("alice", String::new(), Some("")).await.unwrap());
    }
}
