//! Lets an HTTP client read the response of a server that closes before it has read the request.
//!
//! A server may answer 429 or 413 after the head, and close. The next write then fails, and hyper
//! reports that failure although the response has arrived. So the socket discards what cannot be
//! written, and the next read decides: it finds the response, or the end of the connection.

use std::io::{self, ErrorKind};

/// The state of one connection, through which its socket passes the result of each read and write.
#[derive(Debug, Default)]
pub struct EarlyClose {
    /// The operating system reports a reset only once, and a write has taken that report.
    is_reset: bool,
}

impl EarlyClose {
    /// Counts all `offered` bytes as written if the server has closed the connection.
    pub fn after_write(&mut self, offered: usize, written: io::Result<usize>) -> io::Result<usize> {
        match written {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(offered),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                self.is_reset = true;
                Ok(offered)
            }
            other => other,
        }
    }

    /// Reports a reset in place of the end of the stream, or a cut body without a length would look
    /// complete.
    pub fn after_read(&self, bytes_read: usize) -> io::Result<()> {
        if self.is_reset && bytes_read == 0 {
            Err(ErrorKind::ConnectionReset.into())
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_is_reported_after_the_data_that_preceded_it() {
        let mut close = EarlyClose::default();
        assert_eq!(close.after_write(9, Ok(4)).unwrap(), 4);
        assert_eq!(close.after_write(9, Err(ErrorKind::BrokenPipe.into())).unwrap(), 9);
        assert!(close.after_write(9, Err(ErrorKind::TimedOut.into())).is_err());
        assert!(close.after_read(0).is_ok());

        assert_eq!(close.after_write(9, Err(ErrorKind::ConnectionReset.into())).unwrap(), 9);
        assert!(close.after_read(1).is_ok());
        assert_eq!(close.after_read(0).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}
