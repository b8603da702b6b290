//! The macro that turns the [table](super::table) of commands into enums, encoders and decoders.
//!
//! Its expansion uses the names that the table imports, including `first!`.

/// Expands to the first of its expressions.
macro_rules! first {
    ($first:expr $(, $_others:expr)*) => {
        $first
    };
}

macro_rules! commands {
    (
        $($(#[$enum_doc:meta])* pub enum $enum:ident {$(
            $(#[$doc:meta])*
            $name:ident
            $(($($item:ident: $item_type:ty),+))?
            $({$($(#[$field_doc:meta])* $field:ident: $field_type:ty,)+})?
            = $kind:literal $(in $batching:ident)?, $level:expr $(=> $converted:expr)?;
        )+} applied as $operation:ident {$($further:tt)*})+
        impl Command {$($own:ident = $own_kind:literal, $decode:expr;)+}
    ) => {
        $(
            $(#[$enum_doc])*
            #[derive(Clone, Debug, PartialEq, Eq)]
            pub enum $enum {$(
                $(#[$doc])*
                $name $(($($item_type),+))? $({$($(#[$field_doc])* $field: $field_type),+})?,
            )+}

            impl $enum {
                #[expect(unused_variables, reason = "most levels do not depend on the fields")]
                pub(crate) fn level(&self) -> u32 {
                    match self {$(Self::$name $(($($item),+))? $({$($field),+})? => $level,)+}
                }

                pub(crate) fn encode(&self, at: Time) -> Bytes {
                    match self {$(Self::$name $(($($item),+))? $({$($field),+})? => {
                        write(CommandKind::$name, at, &($($($item),+)? $($($field),+)?))
                    })+}
                }
            }

            /// A decoded command, in the form in which it is applied.
            pub(crate) enum $operation {
                $(
                    // Leaves out the variant of a row that has a conversion.
                    $(#[cfg(false)] #[doc = stringify!($converted)])?
                    $name $(($($item_type),+))? $({$($field: $field_type),+})?,
                )+
                $($further)*
            }

            impl From<$enum> for $operation {
                fn from(command: $enum) -> Self {
                    match command {$($enum::$name $(($($item),+))? $({$($field),+})? => {
                        first!($($converted,)? Self::$name $(($($item),+))? $({$($field),+})?)
                    })+}
                }
            }
        )+

        impl ShardCommand {
            pub(super) const fn batching(&self) -> Batching {
                match self {$($($($enum::$name { .. } => Batching::$batching,)?)+)+}
            }
        }

        /// The kind of a log entry, which can be read without decoding the entry.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u16)]
        #[expect(missing_docs, reason = "each kind has the name of its command")]
        pub enum CommandKind {
            $($($name = $kind,)+)+
            $($own = $own_kind,)+
        }

        impl CommandKind {
            /// The kind of an encoded command, unless it is truncated or unknown to this binary.
            pub fn of(entry: &[u8]) -> Option<Self> {
                match u16::from_be_bytes(*entry.first_chunk()?) {
                    $($($kind => Some(Self::$name),)+)+
                    $($own_kind => Some(Self::$own),)+
                    _unknown => None,
                }
            }

            #[allow(unused_parens, reason = "a single field is encoded without a tuple")]
            pub(crate) fn decode(self, body: &[u8]) -> Result<Command, ApplyError> {
                match self {
                    $($(Self::$name => {
                        let ($($($item),+)? $($($field),+)?) = read(self, body)?;
                        Ok($enum::$name $(($($item),+))? $({$($field),+})?.into())
                    })+)+
                    $(Self::$own => $decode(self, body),)+
                }
            }
        }
    };
}

pub(super) use {commands, first};
