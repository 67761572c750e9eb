-- What differs between the versions of the program. `shape` is the format of its records.
return { name = "first", shape = 1 }
