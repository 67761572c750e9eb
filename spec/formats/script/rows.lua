-- The rows of the samples, in order. Several keys have a meaning in the store of some kind of node.
return {
  { "", "the empty key" },
  { "\0\0\0\1", "a number" },
  { "c", "no service" },
  { "fruit", "red" },
  { "machine", "no machine" },
  { "\xFF\xFF\0applied", "no index" },
}
