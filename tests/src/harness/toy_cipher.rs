//! A cipher for tests of encrypted backups. It is fast and repeats, and hides nothing from anybody who tries.

use std::io;

use polyraft::backup::{Decrypt, Encrypt};

/// XORs each byte with its key, and puts the key in front.
#[derive(Debug, Clone, Copy)]
pub struct ToyCipher(pub u8);

impl Encrypt for ToyCipher {
    fn recipients(&self) -> Vec<String> {
        vec![format!("key {}", self.0)]
    }

    fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        Ok([0].iter().chain(plain).map(|byte| byte ^ self.0).collect())
    }
}

impl Decrypt for ToyCipher {
    fn decrypt(&self, encrypted: &[u8]) -> io::Result<Vec<u8>> {
        let rest =
            encrypted.strip_prefix(&[self.0]).ok_or_else(|| io::Error::other("another key"))?;
        Ok(rest.iter().map(|byte| byte ^ self.0).collect())
    }
}
