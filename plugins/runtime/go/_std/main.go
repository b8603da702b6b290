package main

import _ "go.bytecodealliance.org/pkg/wasihttp"
