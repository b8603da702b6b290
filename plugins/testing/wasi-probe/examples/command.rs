//! The probe as a WASI command.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    print!("{}", wasi_probe::answer(&std::io::read_to_string(std::io::stdin())?)?);
    Ok(())
}
