// Ranks the results of the site's search. Sphinx gives many pages the same score, and sorts those by their titles.
// So the manual and the page on compaction get a point more, and the other pages for contributors a point less.
var Scorer = {
  score: ([page, , , , score]) => {
    if (/^docs\/([^/]+|internals\/snapshots)$/.test(page)) return score + 1;
    if (/^(docs\/internals\/|tests\/|CONTRIBUTING|CHANGELOG)/.test(page)) return score - 1;
    return score;
  },

  // A scorer replaces all of Sphinx's weights. These are its defaults.
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
