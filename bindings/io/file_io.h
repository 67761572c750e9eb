/* What connections need of lunode.file_io. */
#ifndef LUNODE_BINDINGS_FILE_IO_H
#define LUNODE_BINDINGS_FILE_IO_H

/* The userdata of an open file. It is an int: the descriptor, or -1 once it is closed. */
#define LN_FILE_HANDLE_TYPE "lunode.file_handle"

#endif
