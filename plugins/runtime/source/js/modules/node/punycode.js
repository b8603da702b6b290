export { decode, default, encode, toASCII, toUnicode, ucs2 } from "unenv/node/punycode";
