// The larger APIs. They triple the size of a component, so build.mjs leaves them out if it can.

import "core-js/stable/promise";
import "core-js/stable/atob";
import "core-js/stable/btoa";
import "core-js/stable/structured-clone";
import "core-js/stable/url";
import "./fetch.js";
