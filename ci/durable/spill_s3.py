"""Backups of incremental snapshots share their spill segments in an S3 bucket too."""

import os

from durable import stores
from e2e.spill_snapshots import Case
from judge.suite import run_classes


class S3(Case):
    def test_backups_share_segments(self) -> None:
        server = self.enterContext(stores.S3())
        os.environ.update(stores.environment(server.port))
        bucket = stores.Bucket(server, "backups", "spill")
        self.check_backups(bucket.address, bucket.names)


if __name__ == "__main__":
    run_classes()
