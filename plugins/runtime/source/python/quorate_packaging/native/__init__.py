"""Makes the native modules of Pyodide wheels fit the interpreter."""
