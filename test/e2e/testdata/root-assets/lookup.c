// `lookup HOST USER` prints HOST's IPv4 address and USER's uid. tools/root-assets links it against
// musl, so that a test sees what that C library makes of /etc/hosts, /etc/resolv.conf and /etc/passwd.
#include <arpa/inet.h>
#include <netdb.h>
#include <pwd.h>
#include <stdio.h>

int main(int argc, char **argv) {
	if (argc != 3) {
		fprintf(stderr, "usage: lookup HOST USER\n");
		return 2;
	}

	struct addrinfo hints = {.ai_family = AF_INET}, *found;
	int err = getaddrinfo(argv[1], NULL, &hints, &found);
	if (err != 0) {
		fprintf(stderr, "lookup: host %s: %s\n", argv[1], gai_strerror(err));
		return 1;
	}

	struct passwd *user = getpwnam(argv[2]);
	if (user == NULL) {
		fprintf(stderr, "lookup: user %s: not found\n", argv[2]);
		return 1;
	}

	struct sockaddr_in *address = (struct sockaddr_in *)found->ai_addr;
	printf("%s %u\n", inet_ntoa(address->sin_addr), (unsigned)user->pw_uid);
	return 0;
}
