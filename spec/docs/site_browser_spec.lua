-- The manual as MkDocs builds it, in Chromium.

local browser = require "spec.support.browser"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local TYPES = { html = "text/html", css = "text/css", js = "text/javascript", json = "application/json" }

describe("the manual in a browser", function()
  local dir

  setup(function()
    if os.execute "command -v mkdocs >/dev/null" then
      dir = tmp.dir()
      assert.same({ 0, "", "" }, { process.run { "lua5.4", "docs/site.lua", dir } })
      local code, _, err = process.run { "mkdocs", "build", "--strict", cwd = dir, seconds = 120 }
      assert.equal(0, code, err)
    end
  end)

  local function evaluate(script)
    if not dir then
      pending "mkdocs is not installed (./dev test --all installs it)"
    end
    local missing = {}
    local result = browser.on_phone(function(request)
      local path = request.params.path
      local content = tmp.read(dir .. "/site/" .. path)
      missing[#missing + 1] = not content and path or nil
      return content, content and 200 or 404, { ["Content-Type"] = TYPES[path:match "%w+$"] }
    end, script)
    assert.same({}, missing)
    return result
  end

  it("fits a phone, opens its menu, and shows union types", function()
    assert.same({ widths = { 390, 390, 390 }, menu = { false, true }, unions = { true, false } }, evaluate [[
      let page;
      const widths = [];
      for (const url of ["index.html", "guide/operations.html", "reference/lunode.http.html"]) {
        page = await visit(url);
        widths.push(page.documentElement.scrollWidth);
      }
      const menu = [page.querySelector("nav").checkVisibility()];
      page.querySelector("header button").click();
      menu.push(page.querySelector("nav").checkVisibility());
      const types = [...page.querySelectorAll("td code")].map((code) => code.textContent).join();
      return { widths, menu, unions: [types.includes("|"), types.includes("\\|")] };
    ]])
  end)

  it("highlights keywords and strings", function()
    assert.equal(3, evaluate [[
      const page = await visit("index.html");
      const color = (selector) => page.defaultView.getComputedStyle(page.querySelector(selector)).color;
      return new Set(["pre code", "pre .kd", "pre .s2"].map(color)).size;
    ]])
  end)

  it("finds common tasks among its first five results", function()
    assert.same({}, evaluate [[
      const page = await visit("search.html?q=ctx:after"), input = page.querySelector("input");
      await until(() => !page.getElementById("status").textContent.startsWith("Searching"));
      const missed = page.querySelector("#results a") ? [] : ["the query in the URL"];
      for (const [query, wanted] of Object.entries({
        "ctx:after": "guide/workflows.html#scheduled-calls",
        "repair a member": "guide/operations.html#repairing-a-member",
        "rollback": "guide/tables.html#rollback-of-a-deploy",
        "leak": "guide/incidents.html#finding-a-memory-leak",
        "change a state machine": "guide/deploy.html#changing-a-state-machine",
        "webho": "guide/workflows.html#effects",
      })) {
        input.value = query;
        input.dispatchEvent(new Event("input"));
        const found = [...page.querySelectorAll("#results a")].slice(0, 5).map((link) => link.getAttribute("href"));
        if (!found.includes(wanted)) missed.push(`${query}: ${found}`);
      }
      return missed;
    ]])
  end)
end)
