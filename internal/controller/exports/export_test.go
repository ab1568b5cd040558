package exports

import "github.com/datalayer/node-mounts/internal/controller/indexmemory"

// Indexes lets a test take the memory that the server's reads share.
func (s *Server) Indexes() *indexmemory.Budget { return &s.indexes }
