//! Sends a command to Redis with the standard library. The input is `HOST:PORT`.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = io::read_to_string(io::stdin())?;
    let password = std::env::var("DB_PASSWORD")?;

    let mut stream = TcpStream::connect(address)?;
    write!(stream, "AUTH {password}\r\nPING\r\nQUIT\r\n")?;

    let replies: Vec<String> = BufReader::new(stream).lines().collect::<Result<_, _>>()?;
    print!("{replies:?}");
    Ok(())
}
