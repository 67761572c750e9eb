-- What the route of `bench/run json` does between decoding and encoding: it validates an order (http_order.json),
-- prices its lines and formats a receipt. It runs unchanged on Lua 5.4 and on LuaJIT.

local VAT = { book = 7, food = 7, tool = 19, toy = 19 }

local function money(cents)
  return ("%d.%02d EUR"):format(math.floor(cents / 100), cents % 100)
end

local function fault_of(item)
  return (type(item.sku) ~= "string" or not item.sku:match "^%u+%-%d+$") and "sku"
    or (type(item.title) ~= "string" or #item.title > 80) and "title"
    or (type(item.quantity) ~= "number" or item.quantity < 1 or item.quantity % 1 ~= 0) and "quantity"
    or (type(item.price) ~= "number" or item.price < 0) and "price"
    or not VAT[item.kind] and "kind"
    or type(item.tags) ~= "table" and "tags"
end

return function(order)
  local customer = order.customer
  if type(customer) ~= "table" or type(customer.email) ~= "string"
    or not customer.email:match "^[%w.+-]+@[%w.-]+%.%a+$" then
    return { error = "customer.email is invalid" }
  end
  local lines, total, tax = {}, 0, 0
  for i, item in ipairs(order.items) do
    local fault = fault_of(item)
    if fault then
      return { error = ("items[%d].%s is invalid"):format(i, fault) }
    end
    local cents = math.floor(item.price * 100 + 0.5) * item.quantity
    total, tax = total + cents, tax + math.floor(cents * VAT[item.kind] / 100)
    lines[i] = {
      sku = item.sku, amount = money(cents), tags = table.concat(item.tags, ", "),
      text = item.quantity .. " x " .. item.title, url = "/products/" .. item.title:lower():gsub("[^%w]+", "-"),
    }
  end
  local address = customer.address
  return {
    id = order.id, email = customer.email:lower(), lines = lines, total = money(total), tax = money(tax),
    label = table.concat({ customer.name:upper(), address.street, address.zip .. " " .. address.city }, "\n"),
  }
end
