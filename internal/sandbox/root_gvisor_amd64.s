#include "go_asm.h"
#include "textflag.h"

// root_gvisor.go describes these functions.

#define SYS_execve 59
#define SYS_exit 60
#define SYS_unshare 272
#define SYS_setns 308
#define CLONE_NEWNS 0x20000
#define CLONE_NEWUSER 0x10000000

TEXT ·joinNamespace(SB), NOSPLIT|NOFRAME, $0-0
	MOVQ $const_namespaceFD, DI
	MOVQ $CLONE_NEWUSER, SI
	MOVQ $SYS_setns, AX
	SYSCALL
	CMPQ AX, $0
	JNE  failed

	MOVQ $CLONE_NEWNS, DI
	MOVQ $SYS_unshare, AX
	SYSCALL
	CMPQ AX, $0
	JNE  failed

	// A new program's stack holds argc, the arguments, NULL, and then the environment.
	MOVQ SP, BX
	MOVQ 0(BX), CX
	MOVQ 8(BX), DI
	LEAQ 8(BX), SI
	LEAQ 16(BX)(CX*8), DX
	MOVQ $SYS_execve, AX
	SYSCALL

failed:
	NEGQ AX
	MOVQ AX, DI
	MOVQ $SYS_exit, AX
	SYSCALL
	RET

TEXT ·joinNamespaceAddress(SB), NOSPLIT, $0-8
	LEAQ ·joinNamespace(SB), AX
	MOVQ AX, ret+0(FP)
	RET
