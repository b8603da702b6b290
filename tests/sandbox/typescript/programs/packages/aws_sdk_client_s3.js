import {
  GetObjectCommand,
  ListObjectsV2Command,
  PutObjectCommand,
  S3Client,
} from "@aws-sdk/client-s3";

export function job({ see, fails, url, key }) {
  const credentials = { accessKeyId: key, secretAccessKey: "secret" };
  const s3 = new S3Client({
    endpoint: url,
    region: "us-east-1",
    forcePathStyle: true,
    credentials,
  });
  const object = { Bucket: "bucket", Key: "typescript/a.txt" };

  see(async () => {
    const stored = await s3.send(new PutObjectCommand({ ...object, Body: "grüß dich" }));
    return [stored.ETag, stored.ChecksumCRC32];
  });
  see(async () => (await s3.send(new GetObjectCommand(object))).Body.transformToString());
  see(
    async () =>
      (await s3.send(new ListObjectsV2Command({ Bucket: "bucket", Prefix: "typescript/" })))
        .Contents,
  );
  fails(() => s3.send(new GetObjectCommand({ ...object, Key: "missing" })));
}
