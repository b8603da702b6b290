import sharp from "sharp";

export function job({ see }) {
  const create = { width: 4, height: 4, channels: 3, background: "red" };

  see(() => sharp({ create }).resize(2).raw().toBuffer());
}
