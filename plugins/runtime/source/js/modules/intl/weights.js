// What collator.js and packaging/intl/collation.mjs agree on. The weight 0 separates the levels of a key.

/** The secondary and the tertiary weight of a plain letter. */
export const COMMON_WEIGHT = 2;
export const FIRST_PRIMARY = 2;
