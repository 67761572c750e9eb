/* What the executable needs of lunode.supervisor. */
#ifndef LUNODE_BINDINGS_SUPERVISOR_H
#define LUNODE_BINDINGS_SUPERVISOR_H

#include <stdbool.h>

/* Whether `supervisor.survive_closed_output` was called. A signal handler may ask. */
bool ln_supervisor_survives_closed_output(void);

#endif
