//! A parser for the subset of server-sent events (WHATWG HTML, section 9.2) that nodes send: the
//! fields `id`, `event` and `data`, comments, and lines that end in LF or CRLF.

use std::time::Duration;

use reqwest::Response;

/// Nodes send a comment every 10 s. After three missed ones, the connection counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Maximum frame, bytes: several times a task with labels and 64 KiB each of input and result.
const FRAME_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) id: String,
    pub(crate) event: String,
    pub(crate) data: String,
}

#[derive(Debug)]
pub(crate) enum SseError {
    /// The connection closed, broke or timed out. The caller can reconnect.
    Lost,
    Garbled(&'static str),
}

#[derive(Debug, Default)]
pub(crate) struct Parser {
    buffer: Vec<u8>,
    frame: Frame,
    has_data: bool,
}

impl Parser {
    /// Parses more bytes and appends each completed frame to `out`.
    pub(crate) fn push(&mut self, bytes: &[u8], out: &mut Vec<Frame>) -> Result<(), SseError> {
        // The earlier bytes hold no line end.
        let mut searched = self.buffer.len();
        self.buffer.extend_from_slice(bytes);
        let mut start = 0;
        while let Some(length) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
            let line = self.buffer[start..searched + length].to_vec();
            searched += length + 1;
            start = searched;
            let line = String::from_utf8(line).map_err(|_bad| SseError::Garbled("not UTF-8"))?;
            self.line(line.trim_end_matches('\r'), out);
        }
        self.buffer.drain(..start);
        if self.buffer.len() + self.frame.data.len() > FRAME_BYTES_MAX {
            return Err(SseError::Garbled("an event is too large"));
        }
        Ok(())
    }

    fn line(&mut self, line: &str, out: &mut Vec<Frame>) {
        if line.is_empty() {
            let frame = std::mem::take(&mut self.frame);
            if std::mem::take(&mut self.has_data) {
                out.push(frame);
            }
            return;
        }
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "id" => self.frame.id = value.to_owned(),
            "event" => self.frame.event = value.to_owned(),
            "data" => {
                if std::mem::replace(&mut self.has_data, true) {
                    self.frame.data.push('\n');
                }
                self.frame.data.push_str(value);
            }
            // Ignore comments, which have an empty name, and fields meant for browsers.
            _other => {}
        }
    }
}

#[derive(Debug)]
pub(crate) struct Frames {
    response: Response,
    parser: Parser,
    ready: std::collections::VecDeque<Frame>,
    /// Whether the server has ended the response, as opposed to losing the connection.
    pub(crate) is_complete: bool,
}

impl Frames {
    pub(crate) fn of(response: Response) -> Self {
        Self {
            response,
            parser: Parser::default(),
            ready: std::collections::VecDeque::new(),
            is_complete: false,
        }
    }

    /// The next frame. Cancellation safe.
    pub(crate) async fn next(&mut self) -> Result<Frame, SseError> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                return Ok(frame);
            }
            self.read().await?;
        }
    }

    /// Waits for more of the response, which may be only a comment. Cancellation safe.
    pub(crate) async fn read(&mut self) -> Result<(), SseError> {
        let chunk = tokio::time::timeout(SILENCE_MAX, self.response.chunk()).await;
        self.is_complete = matches!(chunk, Ok(Ok(None)));
        let Ok(Ok(Some(bytes))) = chunk else { return Err(SseError::Lost) };

        let mut frames = Vec::new();
        self.parser.push(&bytes, &mut frames)?;
        self.ready.extend(frames);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_parse_when_split_at_any_byte() {
        let text = ": alive\n\nid: 7\r\nevent: task\r\ndata: {\"a\":\r\ndata: \"é\"}\r\n\r\nretry: 5\n\ndata\n\n";
        let expected = [
            Frame { id: "7".into(), event: "task".into(), data: "{\"a\":\n\"é\"}".into() },
            Frame::default(),
        ];
        for size in 1..text.len() {
            let mut parser = Parser::default();
            let mut frames = Vec::new();
            for chunk in text.as_bytes().chunks(size) {
                parser.push(chunk, &mut frames).expect("valid stream");
            }
            assert_eq!(frames, expected, "cut into {size}");
        }
    }

    #[test]
    fn oversized_frame_is_rejected() {
        let mut parser = Parser::default();
        let chunk = vec![b'x'; FRAME_BYTES_MAX / 2];
        assert!(parser.push(&chunk, &mut Vec::new()).is_ok());
        assert!(parser.push(&chunk, &mut Vec::new()).is_ok());
        let result = parser.push(b"x", &mut Vec::new());
        assert!(matches!(result, Err(SseError::Garbled(_))), "{result:?}");
    }
}
