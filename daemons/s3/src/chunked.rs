//! Bounds the chunks of an `aws-chunked` body before s3s decodes it. s3s keeps each signed chunk
//! in memory and reads only 32 bits of a size, and some SDKs send a whole object as one chunk.

use bytes::Bytes;
use std::collections::VecDeque;

/// Longest chunk with a signature, which cannot be split. SDKs send at most 128 KiB.
const SIGNED_BYTES_MAX: u64 = 1 << 20;
/// Longest line before a chunk.
const LINE_BYTES_MAX: usize = 128;
const MALFORMED: &str = "the body is not valid aws-chunked encoding";

/// What comes next in the body.
#[derive(Clone, Copy, Default)]
enum Next {
    #[default]
    Size,
    /// So many bytes of a chunk without a signature.
    Split(u64),
    /// The end of the line after these.
    Newline,
    /// So many bytes that stay as they are.
    Kept(u64),
}

/// Makes a chunk of each piece of an unsigned chunk.
#[derive(Default)]
pub struct Splitter {
    next: Next,
    line: Vec<u8>,
    /// The new body so far.
    pub out: VecDeque<Bytes>,
}

impl Splitter {
    /// Takes the next bytes of the body. The error is for the client.
    pub fn take(&mut self, mut bytes: Bytes) -> Result<(), &'static str> {
        while !bytes.is_empty() {
            let (Next::Split(left) | Next::Kept(left)) = self.next else {
                let end = bytes.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
                let len = end.map_or(bytes.len(), |at| at + 1);
                if self.line.len() + len > LINE_BYTES_MAX {
                    return Err(MALFORMED);
                }
                self.line.extend(bytes.split_to(len));
                self.next = if end.is_some() { self.after_line()? } else { self.next };
                continue;
            };
            let piece = bytes.split_to(left.min(bytes.len() as u64) as usize);
            let left = left - piece.len() as u64;
            if matches!(self.next, Next::Kept(_)) {
                self.out.push_back(piece);
                self.next = if left == 0 { Next::Size } else { Next::Kept(left) };
            } else {
                self.out.extend([format!("{:x}\r\n", piece.len()).into(), piece, "\r\n".into()]);
                self.next = if left == 0 { Next::Newline } else { Next::Split(left) };
            }
        }
        Ok(())
    }

    fn after_line(&mut self) -> Result<Next, &'static str> {
        let line = String::from_utf8(std::mem::take(&mut self.line)).map_err(|_| MALFORMED)?;
        let text = line.strip_suffix("\r\n").ok_or(MALFORMED)?;
        if matches!(self.next, Next::Newline) {
            return if text.is_empty() { Ok(Next::Size) } else { Err(MALFORMED) };
        }
        let (digits, signature) = text.split_at(text.find(';').unwrap_or(text.len()));
        let size = u64::from_str_radix(digits, 16).map_err(|_| MALFORMED)?;
        if size > 0 && signature.is_empty() {
            return Ok(Next::Split(size));
        }
        self.out.push_back(format!("{size:x}{signature}\r\n").into());
        match size {
            // s3s bounds the trailers.
            0 => Ok(Next::Kept(u64::MAX)),
            1..=SIGNED_BYTES_MAX => Ok(Next::Kept(size + 2)),
            _ => Err("a signed chunk must not exceed 1 MiB"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_proptests::{Draw, SplitMix};

    const TRAILER: &str = "0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n";

    fn split(body: &[u8], piece: usize) -> Result<Vec<u8>, &'static str> {
        let mut splitter = Splitter::default();
        body.chunks(piece).try_for_each(|piece| splitter.take(Bytes::copy_from_slice(piece)))?;
        Ok(Vec::from(splitter.out).concat())
    }

    #[test]
    fn any_chunks_keep_their_bytes_and_any_damage_stays_bounded() {
        for seed in 0..500 {
            let mut draw = SplitMix(seed);
            let chunks = Vec::from_iter(
                (0..draw.below(5)).map(|_| "1\r\n;".repeat(1 + draw.below(40) as usize)),
            );
            let encoded = |signature| {
                chunks.iter().fold(String::new(), |all, it| {
                    all + &format!("{:x}{signature}\r\n{it}\r\n", it.len())
                }) + TRAILER
            };
            let piece = 1 + draw.below(50) as usize;
            let signed = encoded(";chunk-signature=ab");
            let mut body = encoded("").into_bytes();
            assert_eq!(split(signed.as_bytes(), piece).unwrap(), signed.as_bytes());
            let mut content = String::new();
            let new = String::from_utf8(split(&body, piece).unwrap()).unwrap();
            let mut rest = &new[..];
            while rest != TRAILER {
                let (size, after) = rest.split_once("\r\n").unwrap();
                let (chunk, after) = after.split_at(usize::from_str_radix(size, 16).unwrap());
                assert!(chunk.len() <= piece);
                content += chunk;
                rest = after.strip_prefix("\r\n").unwrap();
            }
            assert_eq!(content, chunks.concat());
            let at = draw.below(body.len() as u64) as usize;
            body[at] = draw.below(256) as u8;
            assert!(split(&body, piece).unwrap_or_default().len() <= 6 * body.len());
        }
        assert!(
            split(b"100001;chunk-signature=ab\r\n", 9).is_err() && split(&[b'0'; 200], 9).is_err()
        );
    }
}
