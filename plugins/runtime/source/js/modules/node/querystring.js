export { decode, default, encode, escape, parse, stringify, unescape } from "unenv/node/querystring";
