# What the chart must know about the shop's services. A test compares it with their declarations.
withTables: [analytics, cart, catalog, checkout, clickstream, config, events, experiment, fraud, inventory, media,
  notification, order, payment, pricing, recommendation, replenishment, review, search, seller, session, shipping, user,
  vault, warehouse, wishlist]
withoutTables: [ads, currency, email, hipstershop]
vaultCallers: [gateway, hipstershop, payment, user]
longPolls: [ListChanges, ReadGroup, ReceiveMessages, WatchCart, WatchOrder]
