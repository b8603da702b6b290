import { types } from "node:util";

export const { isAnyArrayBuffer, isArrayBuffer, isArrayBufferView, isAsyncFunction, isDate, isMap, isNativeError } = types;
export const { isPromise, isProxy, isRegExp, isSet, isTypedArray, isUint8Array } = types;
export default types;
