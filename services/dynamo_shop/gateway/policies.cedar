// Anything that no policy permits is denied. A principal is a Guest or a User; every User is in
// Role::"customer". `resource.owner` is the User that an order, offer or other record belongs to.

permit (principal, action in [Action::"browse", Action::"sign_in", Action::"sign_out"], resource);

// The gateway derives the cart id from the caller, so no request can name another cart.
permit (principal, action == Action::"use_cart", resource);

// Likewise for the user id.
permit (principal in Role::"customer", action == Action::"use_account", resource);

permit (principal in Role::"customer", action in [Action::"read_own", Action::"change_own"], resource)
when { resource has owner && resource.owner == principal };

permit (principal in Role::"seller", action == Action::"sell", resource);

permit (principal in Role::"seller", action == Action::"sell_own", resource)
when { resource has owner && resource.owner == principal };

permit (
  principal in Role::"staff",
  action in [Action::"administer", Action::"read_own", Action::"change_own", Action::"sell_own"],
  resource
);
