#pragma once

#include <stddef.h>

// Converts ASCII letters to upper case, in place.
void shout(char *text, size_t length);
