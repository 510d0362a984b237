//! Takes a picture of a VM's screen: asks its VNC server for the whole screen once (RFC 6143), and writes it as PNG.

use std::time::Duration;

use pvc_proto::v1::ConsoleInput;

use super::Connection;
use crate::failure::{Exit, Failure};

const PATIENCE: Duration = Duration::from_secs(20);
/// Largest screen that is taken.
const PIXELS_MAX: usize = 64 << 20;
/// Four bytes for each pixel: red, green, blue, and one without a meaning. Little-endian, true colour.
const PIXEL_FORMAT: [u8; 16] = [32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 0, 8, 16, 0, 0, 0];

pub async fn take(connection: &mut Connection, vm: &str) -> Result<Vec<u8>, Failure> {
    let mut server = Server { connection, read: Vec::new(), vm };
    let taken = tokio::time::timeout(PATIENCE, server.picture()).await;
    taken.unwrap_or_else(|_| Err(server.failure("it has not answered in time")))
}

struct Server<'a> {
    connection: &'a mut Connection,
    /// What has been received and not been used yet.
    read: Vec<u8>,
    vm: &'a str,
}

impl Server<'_> {
    fn failure(&self, detail: &str) -> Failure {
        Failure::new(Exit::Other, format!("screen of vm/{}", self.vm), detail)
    }

    async fn send(&mut self, data: &[u8]) -> Result<(), Failure> {
        let piece = ConsoleInput { vm: String::new(), data: data.to_vec() };
        let sent = self.connection.to_guest.send(piece).await;
        sent.map_err(|_| self.failure("it has closed the connection"))
    }

    async fn receive(&mut self, length: usize) -> Result<Vec<u8>, Failure> {
        while self.read.len() < length {
            match self.connection.from_guest.message().await? {
                Some(output) => self.read.extend(output.data),
                None => return Err(self.failure("it has closed the connection")),
            }
        }
        let rest = self.read.split_off(length);
        Ok(std::mem::replace(&mut self.read, rest))
    }

    async fn number<const N: usize>(&mut self) -> Result<usize, Failure> {
        let bytes = self.receive(N).await?;
        Ok(bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    async fn picture(&mut self) -> Result<Vec<u8>, Failure> {
        self.receive(12).await?;
        self.send(b"RFB 003.008\n").await?;
        let kinds = self.number::<1>().await?;
        if !self.receive(kinds).await?.contains(&1) {
            return Err(self.failure("it asks for a password"));
        }
        self.send(&[1]).await?;
        if self.number::<4>().await? != 0 {
            return Err(self.failure("it refuses the connection"));
        }
        // Others may watch too.
        self.send(&[1]).await?;
        let (width, height) = (self.number::<2>().await?, self.number::<2>().await?);
        self.receive(16).await?;
        let name = self.number::<4>().await?;
        self.receive(name.min(1 << 16)).await?;
        if width * height == 0 || width * height > PIXELS_MAX {
            return Err(self.failure("it shows nothing"));
        }
        self.send(&[&[0, 0, 0, 0][..], &PIXEL_FORMAT].concat()).await?;
        // Only pixels as they are.
        self.send(&[2, 0, 0, 1, 0, 0, 0, 0]).await?;
        let (w, h) = (width as u16, height as u16);
        self.send(&[&[3, 0, 0, 0, 0, 0][..], &w.to_be_bytes(), &h.to_be_bytes()].concat()).await?;
        let pixels = self.pixels(width, height).await?;
        encode(w.into(), h.into(), &pixels).map_err(|error| self.failure(&error.to_string()))
    }

    /// Red, green and blue of each pixel.
    async fn pixels(&mut self, width: usize, height: usize) -> Result<Vec<u8>, Failure> {
        let mut pixels = vec![0; width * height * 3];
        let mut missing = width * height;
        while missing > 0 {
            match self.number::<1>().await? {
                0 => {
                    self.receive(1).await?;
                    for _ in 0..self.number::<2>().await? {
                        missing = missing.saturating_sub(self.rectangle(&mut pixels, width, height).await?);
                    }
                }
                // Colours, and texts from the clipboard.
                1 => {
                    self.receive(3).await?;
                    let colours = self.number::<2>().await?;
                    self.receive(colours * 6).await?;
                }
                2 => {}
                3 => {
                    self.receive(3).await?;
                    let length = self.number::<4>().await?;
                    self.receive(length.min(1 << 20)).await?;
                }
                _ => return Err(self.failure("it sent something unexpected")),
            }
        }
        Ok(pixels)
    }

    /// Returns how many pixels it has.
    async fn rectangle(&mut self, pixels: &mut [u8], width: usize, height: usize) -> Result<usize, Failure> {
        let (x, y) = (self.number::<2>().await?, self.number::<2>().await?);
        let (w, h) = (self.number::<2>().await?, self.number::<2>().await?);
        if self.number::<4>().await? != 0 || x + w > width || y + h > height {
            return Err(self.failure("it sent something unexpected"));
        }
        let data = self.receive(w * h * 4).await?;
        for (index, pixel) in data.as_chunks::<4>().0.iter().enumerate() {
            let at = ((y + index / w) * width + x + index % w) * 3;
            pixels[at..at + 3].copy_from_slice(&pixel[..3]);
        }
        Ok(w * h)
    }
}

fn encode(width: u32, height: u32, pixels: &[u8]) -> Result<Vec<u8>, png::EncodingError> {
    let mut file = Vec::new();
    let mut encoder = png::Encoder::new(&mut file, width, height);
    encoder.set_color(png::ColorType::Rgb);
    encoder.set_depth(png::BitDepth::Eight);
    let mut writer = encoder.write_header()?;
    writer.write_image_data(pixels)?;
    writer.finish()?;
    Ok(file)
}
