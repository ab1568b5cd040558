package main

import "github.com/datalayer/node-mounts/internal/dev/demo"

// beDemo is a process of the demo's node, when this program was started as one.
func beDemo() { demo.Main() }
