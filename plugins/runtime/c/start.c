// Runs in each new instance of an agent, before its first export.

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

// The priority puts this before the agent's own constructors, which may set another seed.
__attribute__((constructor(101))) static void start(void) {
    // An agent never exits, so nothing would flush a fully buffered stream.
    setvbuf(stdout, NULL, _IOLBF, 0);
    unsigned seed;
    if (getentropy(&seed, sizeof seed) == 0) {
        srand(seed);
        srandom(seed);
    }
}
