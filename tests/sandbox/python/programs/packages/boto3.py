import boto3

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    s3 = boto3.client(
        "s3",
        endpoint_url=given.url,
        region_name="us-east-1",
        aws_access_key_id=given.key,
        aws_secret_access_key="secret",
    )
    stored = s3.put_object(Bucket="bucket", Key="python/a.bin", Body=given.blobs(1)[0])
    yield stored["ETag"], stored["ChecksumCRC32"]
    yield s3.get_object(Bucket="bucket", Key="python/a.bin")["Body"].read()

    listed = s3.list_objects_v2(Bucket="bucket", Prefix="python/")["Contents"]
    yield [(it["Key"], it["LastModified"].isoformat()) for it in listed]
    yield attempt(s3.get_object, Bucket="bucket", Key="missing")
