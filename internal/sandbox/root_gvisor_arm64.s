#include "go_asm.h"
#include "textflag.h"

// root_gvisor.go describes these functions.

#define SYS_exit 93
#define SYS_unshare 97
#define SYS_execve 221
#define SYS_setns 268
#define CLONE_NEWNS 0x20000
#define CLONE_NEWUSER 0x10000000

TEXT ·joinNamespace(SB), NOSPLIT|NOFRAME, $0-0
	MOVD $const_namespaceFD, R0
	MOVD $CLONE_NEWUSER, R1
	MOVD $SYS_setns, R8
	SVC
	CBNZ R0, failed

	MOVD $CLONE_NEWNS, R0
	MOVD $SYS_unshare, R8
	SVC
	CBNZ R0, failed

	// A new program's stack holds argc, the arguments, NULL, and then the environment.
	MOVD RSP, R3
	MOVD 0(R3), R4
	MOVD 8(R3), R0
	ADD  $8, R3, R1
	ADD  R4<<3, R3, R2
	ADD  $16, R2
	MOVD $SYS_execve, R8
	SVC

failed:
	NEG  R0, R0
	MOVD $SYS_exit, R8
	SVC
	RET

TEXT ·joinNamespaceAddress(SB), NOSPLIT, $0-8
	MOVD $·joinNamespace(SB), R0
	MOVD R0, ret+0(FP)
	RET
