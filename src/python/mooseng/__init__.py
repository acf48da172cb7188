"""Read and write files in a MooseNG cluster without a mount, FUSE or root privileges.

    import mooseng

    with mooseng.connect("data.credential") as fs:
        fs.write_bytes("/greeting", b"hello")
        with fs.open("/greeting") as file:
            print(file.read())

Libraries that use fsspec can access the same files through URLs such as `mooseng://greeting`.
"""

from ._file import File
from ._filesystem import Filesystem, connect
from ._native import VERSION
from ._watch import Change, Watch

__all__ = ["Change", "File", "Filesystem", "Watch", "connect"]
__version__ = VERSION
