// The part of Node's Buffer that builds binary values for queries.
import { base64Of } from '../../format';

const HEX = /^([\da-f]{2})*$/i;

function unsupported(encoding: unknown): never {
  throw new Error(`Explore supports the encodings utf8, base64 and hex, but not ${JSON.stringify(encoding)}.`);
}

class Bytes extends Uint8Array {
  override toString(encoding = 'utf8'): string {
    if (encoding === 'base64') return base64Of(this);
    if (encoding === 'hex') return Array.from(this, byte => byte.toString(16).padStart(2, '0')).join('');
    return /^utf-?8$/i.test(encoding) ? new TextDecoder().decode(this) : unsupported(encoding);
  }
}

/** `Buffer.from(…)` and `new Buffer(…)`. */
export function bufferOf(data: unknown, encoding = 'utf8'): Uint8Array {
  if (Array.isArray(data) || data instanceof Uint8Array) return new Bytes(data);
  if (typeof data !== 'string') throw new Error('A Buffer is made from a string or from an array of bytes.');
  if (encoding === 'base64') return new Bytes(Array.from(atob(data), character => character.charCodeAt(0)));
  if (encoding === 'hex' && !HEX.test(data)) throw new Error('Hexadecimal text needs two digits for each byte.');
  if (encoding === 'hex') return new Bytes((data.match(/../g) ?? []).map(pair => parseInt(pair, 16)));
  return /^utf-?8$/i.test(encoding) ? new Bytes(new TextEncoder().encode(data)) : unsupported(encoding);
}
