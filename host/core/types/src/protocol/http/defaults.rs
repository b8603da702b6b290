//! The values of absent fields.

pub(super) const fn one() -> u32 {
    1
}

pub(super) const fn yes() -> bool {
    true
}
