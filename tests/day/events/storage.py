"""The procedures of docs/operate/backup.md and docs/operate/retention.md."""

from ..applications import Applications
from ..site import Site


async def back_up(site: Site, applications: Applications) -> None:
    await site.waits.until("an attachment", lambda: applications.attachments.filed)
    attachments = list(applications.attachments.filed)

    name = f"{next(site.numbers)}.backup"
    await site.cluster.run(f"cluster backup {name}")
    await site.cluster.run(f"storage verify {name}")

    # A backup has each small blob as it is, in one frame.
    backup = (site.home / name).read_bytes()
    for attachment in attachments:
        if attachment.content not in backup:
            site.verdict.fail("backups", f"{name} lacks {attachment.name}")


async def compact(site: Site, applications: Applications) -> None:
    await site.waits.until("an attachment", lambda: applications.attachments.filed)
    await site.cluster.run("cluster compact")
    await applications.verify()
