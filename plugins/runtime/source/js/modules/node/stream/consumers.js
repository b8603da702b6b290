export async function blob(stream) {
  const chunks = [];
  for await (const chunk of stream) chunks.push(chunk);
  return new Blob(chunks);
}

export const arrayBuffer = async (stream) => (await blob(stream)).arrayBuffer();
export const buffer = async (stream) => Buffer.from(await arrayBuffer(stream));
export const text = async (stream) => new TextDecoder().decode(await arrayBuffer(stream));
export const json = async (stream) => JSON.parse(await text(stream));
