// Decides whether a certificate is for a host, by the rules of RFC 6125 as Node.js applies them. The node
// does the default check, so this is only for a program's own.

import { isIP } from "../net/addresses.js";

// Only ASCII, because the lower case of some other letters is an ASCII letter.
const labelsOf = (name) => name.replace(/\.$/, "").replace(/[A-Z]/g, (letter) => letter.toLowerCase()).split(".");

function canonical(address) {
  return isIP(address) === 6 ? new URL(`http://[${address.split("%")[0]}]`).hostname.slice(1, -1) : address;
}

function matches(host, pattern) {
  const [label, ...domain] = labelsOf(host);
  const [wanted, ...wantedDomain] = labelsOf(pattern);

  const isWellFormed = [wanted, ...wantedDomain].every((one) => /^[!-\x7f]+$/.test(one));
  const isSameDomain = domain.length === wantedDomain.length && domain.every((one, at) => one === wantedDomain[at]);
  if (!isWellFormed || !isSameDomain) return false;
  if (!wanted.includes("*") || wanted.includes("xn--")) return label === wanted;

  // One wildcard is allowed, but not for a whole top-level domain.
  const [prefix, suffix, ...more] = wanted.split("*");
  if (more.length > 0 || domain.length < 2) return false;
  return label.length >= prefix.length + suffix.length && label.startsWith(prefix) && label.endsWith(suffix);
}

function mismatchOf(host, { subject, subjectaltname }) {
  // A name that holds a comma has it escaped, and begins with a quote.
  const altNames = subjectaltname?.split(", ") ?? [];
  const ofKind = (kind) => altNames.filter((name) => name.startsWith(kind)).map((name) => name.slice(kind.length));

  if (isIP(host)) {
    const addresses = ofKind("IP Address:").map(canonical);
    return addresses.includes(canonical(host)) ? undefined : `IP: ${host} is not in the cert's list: ${addresses.join(", ")}`;
  }

  const names = ofKind("DNS:");
  const matchesHost = (pattern) => matches(host, pattern);
  if (names.length > 0) return names.some(matchesHost) ? undefined : `Host: ${host}. is not in the cert's altnames: ${subjectaltname}`;

  if (!subject?.CN) return "Cert does not contain a DNS name";
  return [subject.CN].flat().some(matchesHost) ? undefined : `Host: ${host}. is not cert's CN: ${subject.CN}`;
}

/** Returns an error, or `undefined` if the certificate is for this host. */
export function checkServerIdentity(hostname, cert) {
  const host = String(hostname).replace(/\.$/, "");
  const reason = mismatchOf(host, cert);
  if (reason === undefined) return undefined;

  const error = new Error(`Hostname/IP does not match certificate's altnames: ${reason}`);
  return Object.assign(error, { code: "ERR_TLS_CERT_ALTNAME_INVALID", reason, host, cert });
}
