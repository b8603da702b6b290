// Reads an X.509 certificate (RFC 5280) into the object of `getPeerCertificate`.

import sandbox from "sandbox";

import { complete } from "../../guest/shapes.js";
import { readSequence, readValues, TAGS } from "../crypto/der.js";

const ATTRIBUTES = {
  ...{ "2.5.4.3": "CN", "2.5.4.4": "SN", "2.5.4.5": "serialNumber", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST" },
  ...{ "2.5.4.9": "street", "2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.12": "title", "2.5.4.15": "businessCategory" },
  ...{ "2.5.4.17": "postalCode", "2.5.4.42": "GN", "2.5.4.46": "dnQualifier", "1.2.840.113549.1.9.1": "emailAddress" },
  ...{ "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC" },
};
const EXTENSIONS = { altNames: "2.5.29.17", constraints: "2.5.29.19", usages: "2.5.29.37" };
const EC_KEY = "1.2.840.10045.2.1";
const OWN_TAGS = { boolean: 0x01, utf8: 0x0c, utcTime: 0x17, utf16: 0x1e, address: 0x87, extensions: 0xa3 };
const TEXT_NAMES = { 0x81: "email", 0x82: "DNS", 0x86: "URI" };
const MONTHS = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split(" ");
const REFUSED_FIELDS = ["asn1Curve", "bits", "exponent", "infoAccess", "modulus", "nistCurve"];

const membersOf = (value) => readValues(value.content);

function dotted({ content }) {
  const numbers = [0];
  for (const byte of content) {
    numbers.push(numbers.pop() * 128 + (byte & 0x7f));
    if (byte < 0x80) numbers.push(0);
  }

  // The first number holds two.
  const [joined, ...rest] = numbers.slice(0, -1);
  const first = Math.min(Math.floor(joined / 40), 2);
  return [first, joined - 40 * first, ...rest].join(".");
}

function textOf({ tag, content }) {
  if (tag === OWN_TAGS.utf16) return Buffer.from(content).swap16().toString("utf16le");
  return content.toString(tag === OWN_TAGS.utf8 ? "utf8" : "latin1");
}

function distinguishedName(value) {
  const name = Object.create(null);
  for (const [type, text] of membersOf(value).flatMap(membersOf).map(membersOf)) {
    const key = ATTRIBUTES[dotted(type)] ?? dotted(type);
    name[key] = key in name ? [name[key], textOf(text)].flat() : textOf(text);
  }
  return name;
}

function timeOf({ tag, content }) {
  const text = content.toString("latin1");
  const century = text < "50" ? "20" : "19";
  const full = tag === OWN_TAGS.utcTime ? century + text : text;

  const [, year, month, day, ...clock] = /^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)/.exec(full);
  return `${MONTHS[month - 1]} ${day.replace(/^0/, " ")} ${clock.join(":")} ${year} GMT`;
}

function addressOf(bytes) {
  if (bytes.length === 4) return bytes.join(".");
  if (bytes.length !== 16) return "<invalid>";
  return bytes.toString("hex").match(/.{4}/g).map((group) => parseInt(group, 16).toString(16).toUpperCase()).join(":");
}

function altNameOf({ tag, content }) {
  if (tag === OWN_TAGS.address) return `IP Address:${addressOf(content)}`;
  if (!TEXT_NAMES[tag]) return "othername:<unsupported>";

  // A name with a comma could otherwise pass for two.
  const text = content.toString("latin1");
  const shown = /[^ -~]|["',\\]/.test(text) ? JSON.stringify(text).replaceAll(",", "\\u002c") : text;
  return `${TEXT_NAMES[tag]}:${shown}`;
}

function fieldsOf(der) {
  const fields = membersOf(readSequence(der)[0]);
  // Version 1 has no field for the version.
  const [serial, , issuer, validity, subject, key, ...optional] = fields.slice(fields[0].tag === TAGS.first ? 1 : 0);

  const wrapper = optional.find(({ tag }) => tag === OWN_TAGS.extensions);
  const extensions = wrapper ? readSequence(wrapper.content).map(membersOf) : [];
  const extension = (id) => {
    const found = extensions.find(([type]) => dotted(type) === id);
    return found && readSequence(found.at(-1).content);
  };
  return { serial, issuer, validity, subject, key, extension };
}

function publicKeyOf(key) {
  const [algorithm, bits] = membersOf(key);
  return dotted(membersOf(algorithm)[0]) === EC_KEY ? bits.content.subarray(1) : key.whole;
}

function fingerprint(algorithm, der) {
  const hex = sandbox.module("node:crypto").hash(algorithm, der);
  return hex.toUpperCase().match(/../g).join(":");
}

export function describeCertificate(der) {
  const { serial, issuer, validity, subject, key, extension } = fieldsOf(der);
  const [from, to] = membersOf(validity).map(timeOf);
  const [isAuthority] = extension(EXTENSIONS.constraints) ?? [];

  const certificate = {
    subject: distinguishedName(subject),
    issuer: distinguishedName(issuer),
    ca: isAuthority?.tag === OWN_TAGS.boolean && isAuthority.content[0] !== 0,
    pubkey: publicKeyOf(key),
    valid_from: from,
    valid_to: to,
    fingerprint: fingerprint("sha1", der),
    fingerprint256: fingerprint("sha256", der),
    fingerprint512: fingerprint("sha512", der),
    serialNumber: serial.content.toString("hex").toUpperCase().replace(/^(00)+(?=.)/, ""),
    raw: der,
  };

  const altNames = extension(EXTENSIONS.altNames);
  if (altNames) certificate.subjectaltname = altNames.map(altNameOf).join(", ");

  const usages = extension(EXTENSIONS.usages);
  if (usages) certificate.ext_key_usage = usages.map(dotted);
  return complete(certificate, { others: REFUSED_FIELDS }, (name) => `the field ${name} of a certificate`);
}

/** Links each certificate that the server has sent to the next. A root is its own issuer. */
export function describeChain(chain) {
  const certificates = chain.map(describeCertificate);

  for (const [at, certificate] of certificates.entries()) {
    const isRoot = JSON.stringify(certificate.subject) === JSON.stringify(certificate.issuer);
    const issuer = isRoot ? certificate : certificates[at + 1];
    if (issuer) certificate.issuerCertificate = issuer;
  }
  return certificates[0];
}
