require("listeners").open()
