export const { ByteLengthQueuingStrategy, CompressionStream, CountQueuingStrategy, DecompressionStream, ReadableStream } = globalThis;
export const { ReadableStreamDefaultReader, TextDecoderStream, TextEncoderStream, TransformStream, WritableStream } = globalThis;
