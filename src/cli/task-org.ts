#!/usr/bin/env node
// The loader is a module of its own, so that a process which evaluates this file again keeps the chunks that it has loaded.
await (await import('./chunk-loader.ts')).runClient();
