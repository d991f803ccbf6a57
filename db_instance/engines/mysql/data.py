"""MySQL's data directory, as its instance reads and changes it."""

import uuid

from db_instance.engines.data_folder import DataFolder
from db_instance.engines.mysql.accounts import PASSWORD_NOTE


class MysqlData(DataFolder):
    async def replica_password(self) -> str:
        """Empty if there is no database yet."""
        return (await self.read(PASSWORD_NOTE)).decode()

    async def take_new_uuid(self) -> None:
        """The server's next transactions get GTIDs that no other server and no other history has used."""
        await self.write_note("data/auto.cnf", f"[auto]\nserver-uuid={uuid.uuid4()}")
